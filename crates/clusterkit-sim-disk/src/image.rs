//! The bytes of a simulated file, as pages that its copies share.
//!
//! Logs fill their segments with zeros in advance, and crash tests copy a disk thousands of times. With shared pages,
//! neither copies any bytes.

use std::ops::Range;

use bytes::Bytes;
use clusterkit_storage::limits::PAGE_BYTES;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

/// The bytes of a file. Invariant: all pages except the last are full, and no page is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Image(Vec<Bytes>);

impl Image {
    pub(super) fn len(&self) -> usize {
        self.0.last().map_or(0, |last| (self.0.len() - 1) * PAGE_BYTES + last.len())
    }

    /// Returns a page, which is empty if it lies beyond the end.
    pub(super) fn page(&self, number: usize) -> Bytes {
        self.0.get(number).cloned().unwrap_or_default()
    }

    pub(super) fn is_zero(&self, number: usize) -> bool {
        ZEROS.starts_with(&self.page(number))
    }

    /// Shortens the image, or extends it with zeros.
    pub(super) fn resize(&mut self, length: usize) {
        let count = length.div_ceil(PAGE_BYTES);
        let first = self.0.len().min(count).saturating_sub(1);
        self.0.resize(count, Bytes::from_static(&ZEROS));
        for (number, page) in self.0.iter_mut().enumerate().skip(first) {
            let size = PAGE_BYTES.min(length - number * PAGE_BYTES);
            if page.len() < size {
                *page = [page, &ZEROS[page.len()..size]].concat().into();
            }
            page.truncate(size);
        }
    }

    /// Fills `buffer` as far as the image reaches. Returns the number of bytes read.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) -> usize {
        let mut count = 0;
        for (number, range) in parts(offset..self.len().min(offset.saturating_add(buffer.len()))) {
            let part = &self.0[number][range];
            buffer[count..][..part.len()].copy_from_slice(part);
            count += part.len();
        }
        count
    }

    /// Overwrites bytes as far as the image reaches.
    pub(super) fn write(&mut self, offset: usize, mut bytes: &[u8]) {
        for (number, range) in parts(offset..self.len().min(offset + bytes.len())) {
            let (page, (part, rest)) = (&mut self.0[number], bytes.split_at(range.len()));
            if page[range.clone()] != *part {
                *page = [&page[..range.start], part, &page[range.end..]].concat().into();
            }
            bytes = rest;
        }
    }

    /// Overwrites the start of a page with `state`, as far as the image reaches.
    pub(super) fn place(&mut self, number: usize, state: Bytes) {
        match self.0.get_mut(number) {
            Some(page) if page.len() == state.len() => *page = state,
            _ => self.write(number * PAGE_BYTES, &state),
        }
    }

    pub(super) fn page_mut(&mut self, number: usize) -> Option<&mut Bytes> {
        self.0.get_mut(number)
    }

    #[cfg(test)]
    pub(super) fn to_vec(&self) -> Vec<u8> {
        self.0.concat()
    }
}

/// Splits a range of bytes into page numbers and ranges within these pages.
fn parts(Range { start, end }: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let numbers = if start < end { start / PAGE_BYTES..end.div_ceil(PAGE_BYTES) } else { 0..0 };
    numbers.map(move |number| {
        let base = number * PAGE_BYTES;
        (number, start.saturating_sub(base)..PAGE_BYTES.min(end - base))
    })
}

#[cfg(test)]
mod tests {
    use clusterkit_random::Random;

    use super::*;

    #[test]
    fn an_image_behaves_like_a_vector_and_leaves_its_copies_unchanged() {
        let (mut random, mut image, mut model) = (Random::new(1), Image::default(), Vec::new());
        for step in (0..=u8::MAX).cycle().take(5_000) {
            // Sizes at and next to the boundaries of pages, and in their middle.
            let mut size = || (random.index(7) * PAGE_BYTES / 2 + random.index(3)).saturating_sub(1);
            let (offset, mut bytes) = (size(), vec![step % 5; size()]);
            let (copy, before) = (image.clone(), model.clone());
            match random.index(4) {
                0 => {
                    image.resize(offset);
                    model.resize(offset, 0);
                }
                1 => {
                    image.write(offset, &bytes);
                    model.iter_mut().skip(offset).zip(bytes).for_each(|(old, new)| *old = new);
                }
                2 => {
                    let number = offset / PAGE_BYTES;
                    bytes.truncate(PAGE_BYTES);
                    image.place(number, bytes.clone().into());
                    model.iter_mut().skip(number * PAGE_BYTES).zip(bytes).for_each(|(old, new)| *old = new);
                }
                _ => {
                    let count = image.read(offset, &mut bytes);
                    assert!(model.iter().skip(offset).take(bytes.len()).eq(&bytes[..count]));
                }
            }
            assert!(image.len() == model.len() && image.to_vec() == model && copy.to_vec() == before);
        }
    }
}
