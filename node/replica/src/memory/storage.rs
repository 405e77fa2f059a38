//! One file system in memory, with hard links, layered images, a volatile cache and a capacity.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use lifeboat_store::Format;

use super::Image;
use crate::{
    disks::Disk,
    names::directory,
    position::Lineage,
    ranges::{length, union, within},
    storage::{Files, Images, Layer, Space, Stamp, Status, at},
};

/// Its [`Files`] and [`Images`] can lose power in any call that changes something.
#[derive(Debug, Default)]
pub struct Storage(RefCell<State>);

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<PathBuf, u64>,
    nodes: BTreeMap<u64, Node>,
    /// The nodes with writes that were not flushed, as they are on the disk.
    durable: BTreeMap<u64, Node>,
    open: BTreeSet<u64>,
    /// Stands for the modification time.
    changes: i64,
    capacity: Option<u64>,
    /// So many further changes succeed.
    lasts: Option<u64>,
    is_off: bool,
}

#[derive(Debug, Clone, Default)]
struct Node {
    /// Empty for a record.
    format: String,
    record: Vec<u8>,
    contents: Image,
    /// Not zero where it hides the images below.
    present: Image,
    below: Option<Layer>,
    modified: i64,
}

impl Node {
    fn image(format: &str, size: u64) -> Self {
        let (contents, mut present) = (Image::new(size), Image::new(size));
        present.fill(0..size, u64::from(format == "raw"));
        Self { format: format.into(), contents, present, ..Self::default() }
    }

    fn size(&self) -> u64 {
        self.contents.size()
    }

    fn allocated(&self) -> u64 {
        length(&self.contents.data(0..self.size()))
    }

    fn present(&self) -> Vec<Range<u64>> {
        self.present.data(0..self.size())
    }

    fn write(&mut self, from: &Image, range: Range<u64>) {
        self.contents.copy_from(from, range.clone());
        self.present.fill(range, 1);
    }

    /// As in QEMU, a new part reads as zeros whatever lies below it.
    fn resize(&mut self, size: u64) {
        let added = self.size().min(size)..size;
        self.contents.resize(size);
        self.present.resize(size);
        self.present.fill(added, 1);
    }
}

fn missing(file: &Path) -> io::Error {
    at(file)(io::ErrorKind::NotFound.into())
}

impl State {
    fn inode(&self, file: &Path) -> io::Result<u64> {
        self.names.get(file).copied().ok_or_else(|| missing(file))
    }

    fn node(&self, file: &Path) -> io::Result<&Node> {
        Ok(&self.nodes[&self.inode(file)?])
    }

    fn image(&self, layer: &Layer) -> io::Result<&Node> {
        let node = Some(self.node(&layer.file)?).filter(|it| it.format == layer.format);
        node.ok_or_else(|| at(&layer.file)(io::Error::other("it has another format")))
    }

    fn used(&self) -> u64 {
        self.nodes.values().map(Node::allocated).sum()
    }

    /// Call it before each change.
    fn step(&mut self) -> io::Result<()> {
        self.is_off |= self.lasts == Some(0);
        self.lasts = self.lasts.map(|it| it.saturating_sub(1));
        self.changes += 1;
        if self.is_off { Err(io::Error::other("the power is off")) } else { Ok(()) }
    }

    /// Gives a name to a node, or to none. The number of a node without a name is used again.
    fn name(&mut self, file: &Path, inode: Option<u64>) {
        let old = match inode {
            Some(inode) => self.names.insert(file.into(), inode),
            None => self.names.remove(file),
        };
        if let Some(old) = old.filter(|old| self.names.values().all(|it| it != old)) {
            self.nodes.remove(&old);
            self.durable.remove(&old);
            self.open.remove(&old);
        }
    }

    fn add(&mut self, file: &Path, node: Node) -> io::Result<()> {
        self.step()?;
        let inode = (1..).find(|it| !self.nodes.contains_key(it)).unwrap_or_default();
        self.nodes.insert(inode, Node { modified: self.changes, ..node });
        self.name(file, Some(inode));
        Ok(())
    }

    /// Overwrites an existing file under all of its names, as opening it with `O_TRUNC` does.
    fn truncate(&mut self, file: &Path, node: Node) -> io::Result<()> {
        match self.names.contains_key(file) {
            true => self.change(file, |it| *it = node),
            false => self.add(file, node),
        }
    }

    fn change(&mut self, file: &Path, change: impl FnOnce(&mut Node)) -> io::Result<()> {
        let inode = self.inode(file)?;
        assert!(!self.open.contains(&inode), "{} is changed while it is read", file.display());
        self.step()?;
        let before = self.capacity.map(|_| self.nodes[&inode].clone());
        let (node, changes) =
            (self.nodes.get_mut(&inode).ok_or_else(|| missing(file))?, self.changes);
        change(node);
        node.modified = changes;
        match before.filter(|_| Some(self.used()) > self.capacity) {
            Some(before) => {
                self.nodes.insert(inode, before);
                Err(at(file)(io::ErrorKind::StorageFull.into()))
            }
            None => Ok(()),
        }
    }

    /// Takes two steps, so that a power cut can leave half of it.
    fn transfer(&mut self, from: &Image, file: &Path, ranges: &[Range<u64>]) -> io::Result<()> {
        let (size, middle) = (self.node(file)?.size(), from.size() / 16 * 8);
        for half in [middle.min(size)..size, 0..middle.min(size)] {
            let parts = within(ranges, half);
            self.change(file, |node| parts.into_iter().for_each(|it| node.write(from, it)))?;
        }
        self.durable.remove(&self.inode(file)?);
        Ok(())
    }

    fn copy_view(&mut self, chain: &[Layer], file: &Path, ranges: &[Range<u64>]) -> io::Result<()> {
        self.transfer(&self.view(chain, 0..u64::MAX)?, file, ranges)
    }

    /// What a guest sees of a chain within a range. It is zero elsewhere.
    fn view(&self, chain: &[Layer], range: Range<u64>) -> io::Result<Image> {
        let (node, rest) = (self.image(&chain[0])?, &chain[1..]);
        let range = range.start.min(node.size())..range.end.min(node.size());
        let rest = if rest.is_empty() { node.below.as_slice() } else { rest };
        let mut view =
            if rest.is_empty() { Image::default() } else { self.view(rest, range.clone())? };
        view.resize(node.size());
        node.present.data(range).into_iter().for_each(|it| view.copy_from(&node.contents, it));
        Ok(view)
    }
}

impl Storage {
    /// Limits the data in all images together.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.0.borrow_mut().capacity = bytes;
    }

    /// The power fails after so many further changes.
    pub fn fail_after(&self, changes: Option<u64>) {
        self.0.borrow_mut().lasts = changes;
    }

    /// Whether it has.
    pub fn is_off(&self) -> bool {
        self.0.borrow().is_off
    }

    /// Cuts the power, and brings it back. Of the writes since each flush, those beyond this part of an image survive.
    pub fn reboot(&self, sixteenths: u64) {
        let state = &mut *self.0.borrow_mut();
        for (inode, mut node) in std::mem::take(&mut state.durable) {
            let (cached, size) = (&state.nodes[&inode], node.size());
            let survives = size / 128 * 8 * sixteenths..size;
            for range in within(&cached.present(), survives).into_iter().filter(|_| sixteenths < 16)
            {
                node.write(&cached.contents, range);
            }
            state.nodes.insert(inode, Node { modified: cached.modified, ..node });
        }
        (state.is_off, state.lasts, state.open) = (false, None, BTreeSet::new());
    }

    /// Makes an image of zeros.
    pub fn create_blank(&self, image: &Layer, size: u64) -> io::Result<()> {
        self.0.borrow_mut().add(&image.file, Node::image(&image.format, size))
    }

    /// What a guest sees of a chain within a range. It is zero elsewhere.
    pub fn view(&self, chain: &[Layer], range: Range<u64>) -> io::Result<Image> {
        self.0.borrow().view(chain, range)
    }

    /// Makes a range of an image equal to another's. It is durable after [`Files::sync`].
    pub fn put(&self, file: &Path, from: &Image, range: Range<u64>) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        let inode = state.inode(file)?;
        state.durable.entry(inode).or_insert_with(|| state.nodes[&inode].clone());
        state.change(file, |node| node.write(from, range))
    }

    /// Changes a range of an image without a trace.
    pub fn rot(&self, file: &Path, range: Range<u64>, word: u64) -> io::Result<()> {
        let state = &mut *self.0.borrow_mut();
        let inode = state.inode(file)?;
        for node in
            [&mut state.nodes, &mut state.durable].into_iter().filter_map(|it| it.get_mut(&inode))
        {
            node.contents.fill(range.clone(), word);
            node.present.fill(range.clone(), 1);
        }
        Ok(())
    }

    /// These files are open from now on, and no others. Changing one of them is a panic.
    pub fn set_open<'a>(&self, files: impl IntoIterator<Item = &'a Path>) {
        let state = &mut *self.0.borrow_mut();
        state.open = files.into_iter().filter_map(|it| state.inode(it).ok()).collect();
    }

    /// Counts as one change, such as that of a record that is kept elsewhere.
    pub(super) fn step(&self) -> io::Result<()> {
        self.0.borrow_mut().step()
    }
}

impl Files for Storage {
    fn stamp(&self, file: &Path) -> io::Result<Stamp> {
        let state = self.0.borrow();
        let node = state.node(file)?;
        Ok(Stamp::new(state.inode(file)?, node.size(), (node.modified, 0)))
    }

    fn sync(&self, file: &Path) -> io::Result<Stamp> {
        let stamp = self.step().and_then(|()| self.stamp(file))?;
        self.0.borrow_mut().durable.remove(&stamp.inode);
        Ok(stamp)
    }

    /// A path without an extension is a directory.
    fn status(&self, path: &Path) -> io::Result<Option<Status>> {
        let state = self.0.borrow();
        let Some(&inode) = state.names.get(path) else {
            return Ok(path.extension().is_none().then(Status::default));
        };
        let names = state.names.values().filter(|it| **it == inode).count() as u64;
        Ok(Some(Status {
            inode,
            names,
            allocated: state.nodes[&inode].allocated(),
            ..Status::default()
        }))
    }

    fn space(&self, _: &Path) -> io::Result<Space> {
        let state = self.0.borrow();
        let total_bytes = state.capacity.unwrap_or(u64::MAX / 4);
        let free_bytes = total_bytes.saturating_sub(state.capacity.map_or(0, |_| state.used()));
        Ok(Space { filesystem: 0, free_bytes, total_bytes, writes_in_place: true })
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.stamp(path).map(|_| path.into())
    }

    fn list(&self, within: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.0.borrow().names.keys().filter(|it| directory(it) == within).cloned().collect())
    }

    fn is_open(&self, file: &Path) -> io::Result<bool> {
        let state = self.0.borrow();
        Ok(state.inode(file).is_ok_and(|it| state.open.contains(&it)))
    }

    fn link(&self, file: &Path, name: &Path) -> io::Result<()> {
        self.remove([name])?;
        let mut state = self.0.borrow_mut();
        let inode = state.step().and_then(|()| state.inode(file))?;
        state.name(name, Some(inode));
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        match self.exists(to) {
            true => Err(at(to)(io::ErrorKind::AlreadyExists.into())),
            false => self.replace(from, to),
        }
    }

    fn replace(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let inode = state.step().and_then(|()| state.inode(from))?;
        state.name(to, Some(inode));
        state.name(from, None);
        Ok(())
    }

    fn remove(&self, files: impl IntoIterator<Item = impl AsRef<Path>>) -> io::Result<()> {
        for file in files {
            let mut state = self.0.borrow_mut();
            if state.names.contains_key(file.as_ref()) {
                state.step()?;
                state.name(file.as_ref(), None);
            }
        }
        Ok(())
    }

    fn copy(&self, file: &Path, copy: &Path) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        let original = state.node(file)?.clone();
        if state.names.contains_key(copy) {
            return Err(at(copy)(io::ErrorKind::AlreadyExists.into()));
        }
        state.add(copy, Node::default())?;
        state.change(copy, |node| node.clone_from(&original))?;
        let inode = state.inode(copy)?;
        state.nodes.insert(inode, original);
        Ok(())
    }

    fn keep_block(&self, file: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let (mut state, range) = (self.0.borrow_mut(), offset..offset + bytes.len() as u64);
        if state.inode(file).is_err() {
            state.add(file, Node::image("raw", 0))?;
        }
        if !state.node(file)?.contents.data(range.clone()).is_empty() {
            return Ok(());
        }
        state.change(file, |node| {
            node.resize(node.size().max(range.end));
            for (at, word) in range.step_by(8).zip(bytes.as_chunks().0) {
                node.contents.fill(at..at + 8, u64::from_le_bytes(*word));
            }
        })
    }

    fn read<T: Format>(&self, file: &Path) -> io::Result<Option<T>> {
        Ok(self
            .0
            .borrow()
            .node(file)
            .ok()
            .map(|it| serde_json::from_slice(&it.record))
            .transpose()?)
    }

    fn write<T: Format>(&self, file: &Path, record: &T) -> io::Result<()> {
        self.0
            .borrow_mut()
            .add(file, Node { record: serde_json::to_vec(record)?, ..Node::default() })
    }

    fn try_exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.0.borrow().names.contains_key(path) || path.extension().is_none())
    }
}

impl Images for Storage {
    fn create(&self, file: &Path, size: u64, below: Option<&Layer>) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        state.truncate(file, Node::default())?;
        state.truncate(file, Node { below: below.cloned(), ..Node::image("qcow2", size) })
    }

    fn size(&self, image: &Layer) -> io::Result<u64> {
        Ok(self.0.borrow().image(image)?.size())
    }

    fn resize(&self, image: &Layer, size: u64) -> io::Result<()> {
        match self.size(image)? == size {
            true => Ok(()),
            false => self.0.borrow_mut().change(&image.file, |node| node.resize(size)),
        }
    }

    fn attach(&self, overlay: &Path, below: &Layer) -> io::Result<()> {
        let mut state = self.0.borrow_mut();
        match state.image(&Layer::qcow2(overlay))?.below.as_ref() == Some(below) {
            true => Ok(()),
            false => state.change(overlay, |node| node.below = Some(below.clone())),
        }
    }

    fn commit(&self, overlay: &Path) -> io::Result<()> {
        let top = self.0.borrow().image(&Layer::qcow2(overlay))?.clone();
        let below =
            top.below.as_ref().ok_or_else(|| io::Error::other("it has no backing image"))?;
        self.resize(below, self.size(below)?.max(top.size()))?;
        self.0.borrow_mut().transfer(&top.contents, &below.file, &top.present())
    }

    fn present(&self, overlay: &Path) -> io::Result<Vec<Range<u64>>> {
        Ok(self.0.borrow().image(&Layer::qcow2(overlay))?.present())
    }

    fn data(&self, image: &Layer, in_place: bool) -> io::Result<Vec<Range<u64>>> {
        let (state, all) = (self.0.borrow(), 0..self.size(image)?);
        Ok(union(match in_place {
            true => state.image(image)?.contents.data(all),
            false => state.view(std::slice::from_ref(image), all.clone())?.data(all),
        }))
    }

    fn copy_up(&self, chain: &[Layer], ranges: &[Range<u64>]) -> io::Result<()> {
        let ranges = union(ranges.iter().filter(|it| !it.is_empty()).cloned().collect());
        self.0.borrow_mut().copy_view(chain, &chain[0].file, &ranges)
    }

    fn flatten(&self, chain: &[Layer], copy: &Layer) -> io::Result<()> {
        let (size, mut state) = (self.size(&chain[0])?, self.0.borrow_mut());
        state.truncate(&copy.file, Node::image(&copy.format, size))?;
        let copied = state.copy_view(chain, &copy.file, std::slice::from_ref(&(0..size)));
        drop(state);
        copied.inspect_err(|_| drop(self.remove([&copy.file])))
    }

    fn flattened_bytes(&self, image: &Layer) -> io::Result<u64> {
        Ok(length(&self.data(image, false)?))
    }

    fn is_corrupt(&self, image: &Layer) -> bool {
        self.0.borrow().node(&image.file).is_ok_and(|it| it.format != image.format)
    }

    /// An image in memory stores no bitmaps.
    fn begin_bitmap(&self, image: &Layer, _: Lineage) -> io::Result<()> {
        self.size(image).map(drop)
    }
}
