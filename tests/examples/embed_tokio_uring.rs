//! Embeds the store in a tokio-uring broker. tokio-uring has its own rings and pins its own io-uring version, so the
//! engine does not depend on it. They interoperate through `Pending`, an ordinary future.
use strandline::{Config, Offset, RangeNumber, Record, Store, Topic};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let directory = std::env::temp_dir().join(format!("strandline-tokio-uring-{}", std::process::id()));
    let store = Store::open(Config::new(&directory))?;
    let log = store.log(&Topic::new("wire")?, RangeNumber::new(0).ok_or("a range number")?)?;
    tokio_uring::start(async {
        // A loopback connection stands in for a client.
        let listener = tokio_uring::net::TcpListener::bind("127.0.0.1:0".parse()?)?;
        let client = tokio_uring::net::TcpStream::connect(listener.local_addr()?).await?;
        let (server, _) = listener.accept().await?;
        client.write_all(b"hello, strand".to_vec()).await.0?;
        let (read, bytes) = server.read(vec![0; 64]).await;
        let mut batch = log.batch();
        batch.push(&Record { value: Some(&bytes[..read?]), ..Record::default() })?;
        let receipt = log.append(batch.build()?)?.await?;
        let back = log.read(receipt.first, 1 << 10).await?;
        println!("offset {} of {} batch(es) is durable", receipt.first, back.batches.len());
        assert_eq!(log.bounds().end, Offset(1));
        Ok::<(), Box<dyn std::error::Error>>(())
    })?;
    store.close()?;
    std::fs::remove_dir_all(&directory)?;
    Ok(())
}
