//! Deliberate violations of the disk's guarantees, as negative controls for crash tests.

use super::names::{Inode, Names};
use crate::error::OperationKind;
use std::collections::BTreeSet;

/// A guarantee that the disk silently violates, to check that crash tests detect it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lie {
    /// Syncs, barriers and durable writes make nothing durable.
    SkipSync,
    /// Like `SkipSync`, for paths containing this string. Barriers on other files skip them too.
    SkipSyncOf(String),
    /// Barriers make nothing durable, even in their own file.
    SkipBarrier,
    /// Directory syncs make nothing durable.
    SkipDirectorySync,
    /// Writes complete on submission and take effect in a later turn, unless a crash comes first.
    RespondBeforeCompletion,
}

/// The enabled violations.
#[derive(Clone, Debug, Default)]
pub(super) struct Lies(Vec<Lie>);

impl Lies {
    pub(super) fn add(&mut self, lie: Lie) {
        self.0.push(lie);
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether this operation on `path` silently fails to make data durable.
    pub(super) fn skips(&self, kind: OperationKind, path: &str) -> bool {
        self.0.iter().any(|lie| match lie {
            Lie::SkipSync => kind != OperationKind::SyncDirectory,
            Lie::SkipSyncOf(part) => kind != OperationKind::SyncDirectory && path.contains(part),
            Lie::SkipBarrier => kind == OperationKind::Barrier,
            Lie::SkipDirectorySync => kind == OperationKind::SyncDirectory,
            Lie::RespondBeforeCompletion => false,
        })
    }

    /// The files that another file's barrier skips.
    pub(super) fn skipped_files(&self, names: &Names) -> BTreeSet<Inode> {
        let lied_about =
            |path: &str| self.0.iter().any(|lie| matches!(lie, Lie::SkipSyncOf(part) if path.contains(part)));
        if !self.0.iter().any(|lie| matches!(lie, Lie::SkipSyncOf(_))) {
            return BTreeSet::new();
        }
        names.files().into_iter().filter(|(path, _)| lied_about(path)).map(|(_, inode)| inode).collect()
    }

    /// Whether writes complete before they take effect.
    pub(super) fn completes_early(&self) -> bool {
        self.0.contains(&Lie::RespondBeforeCompletion)
    }
}
