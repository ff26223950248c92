//! A consumer as a `Stream`.

use super::{Consumer, ConsumerRecord};
use crate::{ErrorKind, Result};
use futures_util::future::BoxFuture;
use futures_util::lock::Mutex;
use futures_util::{FutureExt, Stream};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The results of [`Consumer::recv_async`], as a `Stream` of the `futures` crate. It ends after a final error.
///
/// ```
/// # use futures_util::StreamExt;
/// # async fn work(consumer: strandline_embed::Consumer) -> strandline_embed::Result<()> {
/// let mut orders = consumer.into_stream();
/// while let Some(order) = orders.next().await {
///     println!("order {}", order?.offset());
///     orders.consumer().commit_async().await?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct ConsumerStream {
    /// Shared only with `receiving`.
    consumer: Arc<Mutex<Consumer>>,
    receiving: Option<BoxFuture<'static, Result<ConsumerRecord>>>,
    has_ended: bool,
}

impl Consumer {
    /// Turns it into a `Stream` of its records.
    #[must_use]
    pub fn into_stream(self) -> ConsumerStream {
        ConsumerStream { consumer: Arc::new(Mutex::new(self)), receiving: None, has_ended: false }
    }
}

impl ConsumerStream {
    /// Its consumer, as for committing the records that the stream has returned.
    #[allow(clippy::missing_panics_doc, reason = "it is not shared then")]
    pub fn consumer(&mut self) -> &mut Consumer {
        self.receiving = None;
        Arc::get_mut(&mut self.consumer).expect("nothing receives").get_mut()
    }
}

impl Stream for ConsumerStream {
    type Item = Result<ConsumerRecord>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let ConsumerStream { consumer, receiving, has_ended } = self.get_mut();
        if *has_ended {
            return Poll::Ready(None);
        }
        let future = receiving.get_or_insert_with(|| {
            let consumer = consumer.clone();
            Box::pin(async move { consumer.lock().await.recv_async().await })
        });
        let received = ready!(future.poll_unpin(context));
        *receiving = None;
        let kind = received.as_ref().err().map(crate::Error::kind);
        *has_ended = matches!(kind, Some(ErrorKind::Closed | ErrorKind::Deleted | ErrorKind::Fenced));
        Poll::Ready(Some(received))
    }
}

impl std::fmt::Debug for ConsumerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ConsumerStream").field("has_ended", &self.has_ended).finish_non_exhaustive()
    }
}
