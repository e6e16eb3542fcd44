//! The memory allocator: mimalloc, behind a short list of freed blocks for each size and thread.
//!
//! mimalloc hands out a freed block only after the others of its page, when it has left the CPU's cache. Most blocks of a
//! leader live for one message, so reusing the latest one first saves about a tenth of its CPU time.

#![expect(unsafe_code, reason = "allocators have no safe interface")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::{copy_nonoverlapping, null_mut};

use mimalloc::MiMalloc;

/// The sizes of kept blocks. They are mimalloc's own, so rounding up to them wastes nothing.
const SIZES: [usize; 28] = [
    16, 32, 48, 64, 80, 96, 112, 128, 160, 192, 224, 256, 320, 384, 448, 512, 640, 768, 896, 1024, 1280,
    1536, 1792, 2048, 2560, 3072, 3584, 4096,
];

/// The alignment of kept blocks. Divides all [`SIZES`].
const ALIGN: usize = 16;

/// A thread keeps at most so many blocks, and bytes, of each size: less than 0.5 MiB in all.
const BLOCKS_MAX: usize = 32;
const BYTES_MAX: usize = 32 * 1024;

pub struct Allocator;

/// Free blocks of one size. Each begins with the address of the next.
struct FreeList {
    first: Cell<*mut u8>,
    /// How many more it takes.
    room: Cell<usize>,
}

thread_local! {
    static LISTS: [FreeList; SIZES.len()] =
        const { [const { FreeList { first: Cell::new(null_mut()), room: Cell::new(0) } }; SIZES.len()] };
}

/// Lets this thread keep freed blocks. It has to call [`release_blocks`] before it ends.
pub fn keep_blocks() {
    release_blocks();
    LISTS.with(|lists| {
        lists.iter().zip(SIZES).for_each(|(list, size)| list.room.set(BLOCKS_MAX.min(BYTES_MAX / size)));
    });
}

/// Frees the blocks that this thread keeps, and keeps no more.
pub fn release_blocks() {
    for class in (0..SIZES.len()).map(Class) {
        while let Some(block) = class.take() {
            // SAFETY: lists have only unused blocks that mimalloc has allocated with the layout of their class.
            unsafe { MiMalloc.dealloc(block, class.layout()) };
        }
        class.with_list(|list| list.room.set(0));
    }
}

/// A position in [`SIZES`]. Every block whose layout has a class is allocated with the layout of that class, in all threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Class(usize);

#[expect(clippy::indexing_slicing, reason = "a class is always a valid position")]
impl Class {
    /// That of the smallest size that is enough.
    #[inline]
    fn of(layout: Layout) -> Option<Self> {
        // There are four sizes between two powers of two, but not closer than the alignment.
        let last = layout.size().saturating_sub(1) / ALIGN;
        let doublings = (last | 4).ilog2() as usize - 2;
        let position = 4 * doublings + (last >> doublings);
        (position < SIZES.len() && layout.align() <= ALIGN).then_some(Self(position))
    }

    #[inline]
    fn layout(self) -> Layout {
        // SAFETY: the alignment is a power of two, and the size is small.
        unsafe { Layout::from_size_align_unchecked(SIZES[self.0], ALIGN) }
    }

    #[inline]
    fn with_list<T>(self, work: impl FnOnce(&FreeList) -> T) -> T {
        LISTS.with(|lists| work(&lists[self.0]))
    }

    /// The block that this thread has freed last.
    #[inline]
    fn take(self) -> Option<*mut u8> {
        self.with_list(|list| {
            let block = Some(list.first.get()).filter(|block| !block.is_null())?;
            // SAFETY: `keep` has written the address, and nobody has used the block since.
            list.first.set(unsafe { block.cast::<*mut u8>().read_unaligned() });
            list.room.set(list.room.get() + 1);
            Some(block)
        })
    }

    /// Returns `false` if the list is full.
    ///
    /// # Safety
    /// mimalloc has allocated `block` with [`Self::layout`], and it is no longer used.
    #[inline]
    unsafe fn keep(self, block: *mut u8) -> bool {
        self.with_list(|list| {
            let Some(room) = list.room.get().checked_sub(1) else { return false };
            // SAFETY: the block is ours, and larger than an address.
            unsafe { block.cast::<*mut u8>().write_unaligned(list.first.replace(block)) };
            list.room.set(room);
            true
        })
    }
}

// SAFETY: each block is from mimalloc, and at least as large and aligned as its layout asks for. A kept block is in one list
// until it is handed out again. Nothing here allocates or panics.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let class = Class::of(layout);
        // SAFETY: neither layout is empty.
        let new = || unsafe { MiMalloc.alloc(class.map_or(layout, Class::layout)) };
        class.and_then(Class::take).unwrap_or_else(new)
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: neither layout is empty.
        unsafe { MiMalloc.alloc_zeroed(Class::of(layout).map_or(layout, Class::layout)) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = Class::of(layout);
        // SAFETY: the caller gives up a block of this layout, and so of this class.
        unsafe {
            if !class.is_some_and(|class| class.keep(block)) {
                MiMalloc.dealloc(block, class.map_or(layout, Class::layout));
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller has a block of `layout`, and a size that is valid for its alignment.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(size, layout.align());
            match (Class::of(layout), Class::of(new_layout)) {
                (None, None) => MiMalloc.realloc(block, layout, size),
                (old, new) if old == new => block,
                _ => {
                    let new = self.alloc(new_layout);
                    if !new.is_null() {
                        copy_nonoverlapping(block, new, size.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    new
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn layout(size: usize, align: usize) -> Layout {
        Layout::from_size_align(size, align).unwrap()
    }

    fn take_all() -> Vec<(Class, *mut u8)> {
        let of_class = |class: Class| std::iter::from_fn(move || Some((class, class.take()?)));
        (0..SIZES.len()).map(Class).flat_map(of_class).collect()
    }

    #[test]
    fn chooses_the_smallest_size_that_is_enough() {
        for size in (1..10_000).chain([1 << 40]) {
            let expected = SIZES.iter().position(|enough| *enough >= size).map(Class);
            assert_eq!(Class::of(layout(size, ALIGN)), expected, "{size}");
            assert_eq!(Class::of(layout(size, 2 * ALIGN)), None);
        }
    }

    #[test]
    fn keeps_a_limited_number_of_blocks_until_it_is_told_to_release_them() {
        let churn = || {
            let layouts = SIZES.into_iter().flat_map(|size| [layout(size, 1); 100]);
            // SAFETY: each block is freed once, with its layout.
            unsafe {
                let blocks: Vec<_> = layouts.map(|layout| (Allocator.alloc(layout), layout)).collect();
                blocks.into_iter().for_each(|(block, layout)| Allocator.dealloc(block, layout));
            }
        };
        churn();
        assert_eq!(take_all(), []);
        keep_blocks();
        churn();
        let bytes: usize = take_all().iter().map(|(class, _)| class.layout().size()).sum();
        assert!((400 << 10..512 << 10).contains(&bytes), "{bytes}");
        churn();
        release_blocks();
        churn();
        assert_eq!(take_all(), []);
    }

    proptest! {
        /// Each block is filled with a byte of its own, which an overlap or a short copy would change.
        #[test]
        fn never_changes_the_content_of_a_block(
            steps in proptest::collection::vec((0..24usize, 0..4u8, prop_oneof![1..200usize, 1..9_000usize], 0..7u32), 0..600)
        ) {
            keep_blocks();
            let mut slots: [Option<(*mut u8, Layout)>; 24] = [None; 24];
            let frees = (0..slots.len()).map(|slot| (slot, 0, 1, 0));
            for (slot, action, size, power) in steps.into_iter().chain(frees) {
                let mark = u8::try_from(slot + 1).unwrap();
                // SAFETY: `slots` has each live block with its layout, and only initialized bytes are read.
                unsafe {
                    let has = |block: *mut u8, size, byte| std::slice::from_raw_parts(block, size).iter().all(|it| *it == byte);
                    let (block, new) = match (slots[slot].take(), action) {
                        (Some((block, old)), 0 | 1) => {
                            prop_assert!(has(block, old.size(), mark));
                            Allocator.dealloc(block, old);
                            continue;
                        }
                        (Some((block, old)), _) => {
                            let block = Allocator.realloc(block, old, size);
                            prop_assert!(has(block, size.min(old.size()), mark));
                            (block, layout(size, old.align()))
                        }
                        (None, 0) => continue,
                        (None, 1) => {
                            let block = Allocator.alloc_zeroed(layout(size, 1 << power));
                            prop_assert!(has(block, size, 0));
                            (block, layout(size, 1 << power))
                        }
                        (None, _) => (Allocator.alloc(layout(size, 1 << power)), layout(size, 1 << power)),
                    };
                    prop_assert_eq!(block.addr() % new.align(), 0);
                    block.write_bytes(mark, size);
                    slots[slot] = Some((block, new));
                }
            }
            release_blocks();
        }
    }
}
