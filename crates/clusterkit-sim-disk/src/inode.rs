//! The contents of a simulated file: the bytes that a reader sees, and the bytes that may remain after a
//! crash.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clusterkit_random::Random;
use clusterkit_storage::limits::{PAGE_BYTES, SECTOR_BYTES};

use super::image::Image;

/// One file.
///
/// Invariants:
/// - `layers` is never empty, and only its first layer has no `cut`.
/// - Bytes that no layer contains are equal in `seen` and `durable`, unless a sync failed.
/// - `written` has all pages before the end of the file that were ever written. Other pages are holes and
///   take no space.
#[derive(Clone, Debug)]
pub(super) struct Inode {
    seen: Image,
    durable: Image,
    layers: Vec<Layer>,
    written: BTreeSet<usize>,
}

/// The changes since the last sync, between two truncations of the file. A file system orders a truncation
/// before later changes, and orders nothing else. Within a layer, each page is kept or lost independently, in
/// any of the states that it had.
#[derive(Clone, Debug, Default)]
struct Layer {
    cut: Option<usize>,
    lengths: Vec<usize>,
    pages: BTreeMap<usize, Vec<Bytes>>,
}

impl Inode {
    pub(super) fn new() -> Self {
        Inode {
            seen: Image::default(),
            durable: Image::default(),
            layers: vec![Layer::default()],
            written: BTreeSet::new(),
        }
    }

    /// Returns the disk space that the file takes, in bytes.
    pub(super) fn used(&self) -> usize {
        used(self.written.len(), self.written.last().copied(), self.seen.len())
    }

    /// Returns the additional disk space, in bytes, that writing `count` bytes at `offset` would take.
    pub(super) fn growth(&self, offset: usize, count: usize) -> usize {
        if count == 0 {
            return 0;
        }
        let (end, pages) = (offset + count, offset / PAGE_BYTES..=(offset + count - 1) / PAGE_BYTES);
        let last = self.written.last().copied().max(Some(*pages.end()));
        let new = pages.filter(|page| !self.written.contains(page)).count();
        used(self.written.len() + new, last, self.seen.len().max(end)) - self.used()
    }

    pub(super) fn length(&self) -> usize {
        self.seen.len()
    }

    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) -> usize {
        self.seen.read(offset, buffer)
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = offset + bytes.len();
        self.grow(end);
        self.seen.write(offset, bytes);
        let layer = self.layers.last_mut().expect("a file always has a layer");
        for page in offset / PAGE_BYTES..=(end - 1) / PAGE_BYTES {
            layer.pages.entry(page).or_default().push(self.seen.page(page));
            self.written.insert(page);
        }
    }

    pub(super) fn set_length(&mut self, length: usize) {
        if length < self.seen.len() {
            self.seen.resize(length);
            self.written.retain(|page| *page < length.div_ceil(PAGE_BYTES));
            self.layers.push(Layer { cut: Some(length), ..Layer::default() });
        } else {
            self.grow(length);
        }
    }

    pub(super) fn sync(&mut self) {
        let cuts = self.layers.iter().filter_map(|layer| layer.cut);
        self.durable.resize(cuts.fold(self.durable.len(), usize::min));
        self.durable.resize(self.seen.len());
        for &page in self.layers.iter().flat_map(|layer| layer.pages.keys()) {
            self.durable.place(page, self.seen.page(page));
        }
        self.layers = vec![Layer::default()];
    }

    /// Simulates a failed sync as on Linux: some pages reach the disk. The others are lost, although readers
    /// still see them.
    pub(super) fn sync_fails(&mut self, random: &mut Random) {
        self.durable = self.survivor(random);
        self.layers = vec![Layer::default()];
    }

    pub(super) fn crash(&mut self, random: &mut Random) {
        self.durable = self.survivor(random);
        self.crash_clean();
    }

    pub(super) fn crash_clean(&mut self) {
        self.seen = self.durable.clone();
        self.layers = vec![Layer::default()];
        // A lost truncation brings pages back.
        let pages = 0..self.seen.len().div_ceil(PAGE_BYTES);
        self.written =
            pages.filter(|page| self.written.contains(page) || !self.seen.is_zero(*page)).collect();
    }

    /// Changes a byte on the disk and in the cache.
    pub(super) fn damage(&mut self, offset: usize, change: impl Fn(&mut u8)) {
        let (page, within) = (offset / PAGE_BYTES, offset % PAGE_BYTES);
        let states = self.layers.iter_mut().filter_map(|layer| layer.pages.get_mut(&page)).flatten();
        for state in states.chain(self.seen.page_mut(page)).chain(self.durable.page_mut(page)) {
            let mut bytes = state.to_vec();
            bytes.get_mut(within).into_iter().for_each(&change);
            *state = bytes.into();
        }
    }

    fn grow(&mut self, length: usize) {
        if length > self.seen.len() {
            self.seen.resize(length);
            self.layers.last_mut().expect("a file always has a layer").lengths.push(length);
        }
    }

    fn survivor(&self, random: &mut Random) -> Image {
        let mut image = self.durable.clone();
        let kept = 1 + random.index(self.layers.len());
        for layer in &self.layers[..kept] {
            layer.survive(&mut image, random);
        }
        image
    }
}

impl Layer {
    fn survive(&self, image: &mut Image, random: &mut Random) {
        if let Some(cut) = self.cut {
            image.resize(cut);
        }
        if let Some(grown) = random.index(self.lengths.len() + 1).checked_sub(1) {
            image.resize(self.lengths[grown].max(image.len()));
        }
        for (page, states) in &self.pages {
            image.place(*page, survivor_of(states, &image.page(*page), random));
        }
    }
}

/// Returns one of the page's states. One time in four, the page is torn between two states at a sector
/// boundary.
fn survivor_of(states: &[Bytes], before: &Bytes, random: &mut Random) -> Bytes {
    let pick = |random: &mut Random| match random.index(states.len() + 1).checked_sub(1) {
        Some(index) => states[index].clone(),
        None => before.clone(),
    };
    let state = pick(random);
    if !random.one_in(4) {
        return state;
    }
    let (mut torn, other) = (state.to_vec(), pick(random));
    let edge = (random.index(PAGE_BYTES / SECTOR_BYTES) * SECTOR_BYTES).min(state.len());
    torn.resize(state.len().max(other.len()), 0);
    let tail = edge.min(other.len())..other.len();
    torn[tail.clone()].copy_from_slice(&other[tail]);
    torn.into()
}

/// Returns the size of this many pages, in bytes, without the part of the last page that lies beyond the end
/// of the file.
fn used(pages: usize, last: Option<usize>, length: usize) -> usize {
    let beyond_end = last.map_or(0, |last| ((last + 1) * PAGE_BYTES).saturating_sub(length));
    pages * PAGE_BYTES - beyond_end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crashes(inode: &Inode) -> BTreeSet<Vec<u8>> {
        (0..500)
            .map(|seed| {
                let mut inode = inode.clone();
                inode.crash(&mut Random::new(seed));
                inode.seen.to_vec()
            })
            .collect()
    }

    #[test]
    fn a_synced_byte_survives_every_crash() {
        let mut inode = Inode::new();
        inode.write(0, b"one");
        inode.sync();
        assert_eq!(crashes(&inode), BTreeSet::from([b"one".to_vec()]));
    }

    #[test]
    fn an_unsynced_page_survives_in_any_state_it_had() {
        let mut inode = Inode::new();
        inode.write(0, b"one");
        inode.sync();
        inode.write(0, b"two");
        inode.write(0, b"six");
        let expected = BTreeSet::from([b"one".to_vec(), b"two".to_vec(), b"six".to_vec()]);
        assert_eq!(crashes(&inode), expected);
    }

    #[test]
    fn unsynced_pages_survive_as_any_subset() {
        let mut inode = Inode::new();
        inode.write(0, &[1; 2 * PAGE_BYTES]);
        let images = crashes(&inode);
        let shape = |image: &Vec<u8>| (image.first().copied(), image.get(PAGE_BYTES).copied());
        let shapes: BTreeSet<_> = images.iter().map(shape).collect();
        for expected in [(None, None), (Some(0), Some(1)), (Some(1), Some(0)), (Some(1), Some(1))] {
            assert!(shapes.contains(&expected), "{expected:?} in {shapes:?}");
        }
    }

    #[test]
    fn a_truncation_is_ordered_before_later_writes() {
        let mut inode = Inode::new();
        inode.write(0, b"abcdef");
        inode.sync();
        inode.set_length(2);
        inode.set_length(4);
        let expected = BTreeSet::from([b"abcdef".to_vec(), b"ab".to_vec(), b"ab\0\0".to_vec()]);
        assert_eq!(crashes(&inode), expected);
        inode.sync();
        assert_eq!(crashes(&inode), BTreeSet::from([b"ab\0\0".to_vec()]));
    }

    #[test]
    fn a_later_sync_does_not_recover_pages_lost_by_a_failed_sync() {
        let lost = (0..100).filter(|seed| {
            let mut inode = Inode::new();
            inode.write(0, b"one");
            inode.sync_fails(&mut Random::new(*seed));
            inode.sync();
            inode.crash_clean();
            inode.seen.to_vec() != b"one"
        });
        assert!(lost.count() > 10);
    }
}
