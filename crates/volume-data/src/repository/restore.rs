//! Restores a snapshot. One thread walks the trees, and others fetch and write batches of blocks.
//!
//! Every entry is created anew in a directory that this restore has made, so no link in a snapshot is ever followed.

use super::verify::read_blob;
use super::{Indexed, Repository, VOLUME_DIRECTORY, nodes, snapshots};
use crate::error::{Context, damaged};
use crate::files::{Entry, Kind, ROOT, Version, blocks, destination, is_valid_name, join, sha256};
use crate::parent;
use kybern_volume_jobs::{Phase, Result, Totals};
use parking_lot::Mutex;
use rustic_core::repofile::{Node, Tree};
use rustic_core::{DataId, Id, TreeId};
use std::collections::HashMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

const WRITERS: usize = 4;
const BATCH_BYTES: u64 = 4 << 20;
const BATCH_BLOCKS: usize = 1000;
/// Blocks of one pack that are at most this far apart are fetched in one request.
const MAX_GAP: u64 = 256 << 10;

pub(crate) fn run(repository: &Repository, id: &str, directory: &Path) -> Result<Totals> {
    let snapshot = snapshots::find(repository, id)?;
    if !destination::enter(directory)? {
        return Err(destination::not_empty(directory));
    }
    let index = repository.load_index()?;
    let root = read_tree(&index, Some(snapshot.tree))?.find(|node| node.name == VOLUME_DIRECTORY && node.is_dir());
    let root = root.ok_or_else(|| damaged("the backup contains no volume"))?;
    parent::start_phase(Phase::Restoring, snapshot.summary.map_or(0, |summary| summary.total_bytes_processed));
    let (batches, queue) = mpsc::sync_channel::<Vec<Block>>(1);
    let queue = Mutex::new(queue);
    let planner = Planner {
        index: &index,
        batches,
        batch: Vec::new(),
        batch_bytes: 0,
        zero_block: Id::new(sha256(&vec![0; 1 << 20])).into(),
        first_links: HashMap::new(),
        remainder: Remainder::default(),
    };
    destination::write_durably(|| {
        let remainder = std::thread::scope(|scope| {
            for _ in 0..WRITERS {
                scope.spawn(|| {
                    let mut batches = std::iter::from_fn(|| queue.lock().recv().ok());
                    if let Err(error) = batches.try_for_each(|batch| write_batch(repository, &index, batch)) {
                        parent::finish(Err(error));
                    }
                });
            }
            planner.walk(&root)
        })?;
        for (original, link) in &remainder.links {
            std::fs::hard_link(original, link).cannot(format_args!("restore {link:?}"))?;
        }
        for entry in remainder.directories.iter().rev() {
            destination::set_metadata(entry).cannot(format_args!("restore {:?}", entry.path()))?;
        }
        Ok(remainder.totals)
    })
}

fn read_tree(index: &Indexed, id: Option<TreeId>) -> Result<std::vec::IntoIter<Node>> {
    let data = read_blob(index, id.ok_or_else(|| damaged("a directory has no tree"))?)?;
    Ok(serde_json::from_slice::<Tree>(&data).map_err(|_| damaged("a tree is invalid"))?.nodes.into_iter())
}

/// A file that its first block creates, and that its last owner completes.
struct PendingFile {
    entry: Entry,
    handle: Mutex<Option<File>>,
}

impl PendingFile {
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut handle = self.handle.lock();
        let file = handle.take().map_or_else(|| destination::create_file(&self.entry), Ok)?;
        blocks::fill_hole(handle.insert(file), offset, data)
    }

    fn release(self: Arc<Self>) -> Result<()> {
        let Some(Self { entry, handle }) = Arc::into_inner(self) else { return Ok(()) };
        let created = if handle.into_inner().is_some() { Ok(()) } else { destination::create(&entry) };
        created.and_then(|()| destination::set_metadata(&entry)).cannot(format_args!("restore {:?}", entry.path()))
    }
}

struct Block {
    id: DataId,
    pack: Id,
    range_in_pack: Range<u64>,
    file: Arc<PendingFile>,
    offset: u64,
}

/// The work that has to wait until all files are written.
#[derive(Default)]
struct Remainder {
    links: Vec<(PathBuf, PathBuf)>,
    directories: Vec<Entry>,
    totals: Totals,
}

struct Planner<'a> {
    index: &'a Indexed,
    batches: mpsc::SyncSender<Vec<Block>>,
    batch: Vec<Block>,
    batch_bytes: u64,
    /// The block that large holes consist of.
    zero_block: DataId,
    first_links: HashMap<Version, PathBuf>,
    remainder: Remainder,
}

impl Planner<'_> {
    fn walk(mut self, root: &Node) -> Result<Remainder> {
        self.remainder.directories.push(nodes::to_entry(ROOT.to_vec(), root));
        let mut stack = vec![(ROOT.to_vec(), read_tree(self.index, root.subtree)?)];
        while let Some((directory, children)) = stack.last_mut() {
            let Some(node) = children.next() else {
                stack.pop();
                continue;
            };
            let name = node.name();
            if !is_valid_name(name.as_bytes()) {
                return Err(damaged(format_args!("the name {name:?} is invalid")));
            }
            let entry = nodes::to_entry(join(directory, name.as_bytes()), &node);
            entry.add_to(&mut self.remainder.totals);
            if entry.kind == Kind::Directory {
                destination::create(&entry).cannot(format_args!("restore {:?}", entry.path()))?;
                stack.push((entry.path.clone(), read_tree(self.index, node.subtree)?));
                self.remainder.directories.push(entry);
            } else {
                self.add_file(entry, node.content.as_deref().filter(|_| node.is_file()).unwrap_or_default())?;
            }
        }
        self.send_batch();
        Ok(self.remainder)
    }

    fn add_file(&mut self, entry: Entry, content: &[DataId]) -> Result<()> {
        if entry.is_hard_linked() {
            if let Some(original) = self.first_links.get(&entry.version) {
                self.remainder.links.push((original.clone(), entry.path().to_owned()));
                parent::add_progress(entry.version.size);
                return Ok(());
            }
            self.first_links.insert(entry.version, entry.path().to_owned());
        }
        let file = Arc::new(PendingFile { entry, handle: Mutex::new(None) });
        let mut offset = 0;
        for id in content {
            let stored = self.index.get_index_entry(id).cannot(format_args!("restore {:?}", file.entry.path()))?;
            let (start, length) = (u64::from(stored.location.offset), u64::from(stored.data_length()));
            if *id == self.zero_block {
                parent::add_progress(length);
            } else {
                let range_in_pack = start..start + u64::from(stored.location.length);
                self.batch.push(Block { id: *id, pack: *stored.pack, range_in_pack, file: file.clone(), offset });
                self.batch_bytes += length;
            }
            if self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_BLOCKS {
                self.send_batch();
            }
            offset += length;
        }
        if offset != file.entry.version.size {
            return Err(damaged(format_args!("{:?} has the wrong length", file.entry.path())));
        }
        file.release()
    }

    fn send_batch(&mut self) {
        self.batch_bytes = 0;
        self.batches.send(std::mem::take(&mut self.batch)).expect("the queue outlives the planner");
    }
}

fn write_batch(repository: &Repository, index: &Indexed, mut batch: Vec<Block>) -> Result<()> {
    batch.sort_by_key(|block| (block.pack, block.range_in_pack.start));
    let are_close = |a: &Block, b: &Block| a.pack == b.pack && b.range_in_pack.start <= a.range_in_pack.end + MAX_GAP;
    while let Some(count) = batch.chunk_by(are_close).next().map(<[Block]>::len) {
        repository.backend.prefetch(batch[0].pack, batch[0].range_in_pack.start..batch[count - 1].range_in_pack.end);
        for Block { id, file, offset, .. } in batch.drain(..count) {
            let path = file.entry.path();
            let data = read_blob(index, id).cannot(format_args!("restore {path:?}"))?;
            file.write(offset, &data).cannot(format_args!("restore {path:?}"))?;
            parent::add_progress(data.len() as u64);
            file.release()?;
        }
    }
    Ok(())
}
