//! Compiles a set of addresses into a BPF lookup.
//!
//! The last 32 bits of an address select a block and a bit in its bitmap. Adjacent blocks with equal bitmaps form a
//! run, which the program finds by binary search. A range check would not do: a node's VIPs are scattered over the
//! pool, and other nodes' VIPs should not wake it.
//!
//! For example, 10.0.0.33 and 10.0.0.35 are bits 1 and 3 of the block that starts at 10.0.0.32. They make three
//! runs: the empty blocks below, that block with the bitmap `0b1010`, and the empty blocks above.
//!
//! If there are too many runs for one program, the *grain* is raised: each bit then stands for 2^grain addresses,
//! and the filter accepts some that are not in the set.

use std::net::IpAddr;

use super::{Instruction, LOAD_WORD};

// Classic BPF opcodes. An `Instruction` is an opcode, the jumps if true and if false, and an operand.
const LOAD_NUMBER: u16 = 0x00;
const AND: u16 = 0x54;
const SHIFT_RIGHT: u16 = 0x74;
const SHIFT_RIGHT_BY_INDEX: u16 = 0x7c;
const SET_INDEX: u16 = 0x07;
const JUMP: u16 = 0x05;
const JUMP_GREATER_OR_EQUAL: u16 = 0x35;
const JUMP_ANY_BIT: u16 = 0x45;

/// Bits per block: the width of a BPF register.
const BLOCK: u32 = 32;
/// The coarsest grain at which there is more than one block.
const COARSEST: u32 = 26;

/// The addresses that a socket filter accepts, stored as their last 32 bits in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subjects(Vec<u32>);

/// A program built back to front, so that jump targets exist before their jumps.
pub(super) struct Reversed(Vec<Instruction>);

/// The position of an instruction, counted from the end.
#[derive(Clone, Copy, Debug)]
pub(super) struct Label(usize);

/// The jump targets of a search.
#[derive(Clone, Copy, Debug)]
struct Targets {
    found: Label,
    missed: Label,
    /// Tests the address's bit in the loaded bitmap.
    test_bit: Label,
}

/// Sorted runs that cover all blocks.
pub(super) struct Runs {
    /// The base-2 logarithm of the number of addresses per bit.
    grain: u32,
    all: Vec<Run>,
}

/// Consecutive blocks with the same bitmap. A run ends where the next one begins.
struct Run {
    first_block: u32,
    bitmap: u32,
}

impl Subjects {
    /// Creates a set of addresses.
    pub fn new(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let mut suffixes: Vec<u32> = addresses.into_iter().map(last_bits).collect();
        suffixes.sort_unstable();
        Self(suffixes)
    }

    /// At most `max_runs` runs, at the finest possible grain.
    pub(super) fn runs(&self, max_runs: usize) -> Runs {
        let mut grain = 0;
        loop {
            let all = self.runs_at(grain);
            if all.len() <= max_runs || grain == COARSEST {
                return Runs { grain, all };
            }
            grain += 1;
        }
    }

    fn runs_at(&self, grain: u32) -> Vec<Run> {
        let mut runs = vec![Run {
            first_block: 0,
            bitmap: 0,
        }];
        let mut start_run = |first_block, bitmap| {
            // Drop the previous run if it would have no blocks.
            runs.pop_if(|last| last.first_block == first_block);
            if runs.last().is_none_or(|last| last.bitmap != bitmap) {
                runs.push(Run { first_block, bitmap });
            }
        };
        let block_of = |address: &u32| (address >> grain) / BLOCK;
        for addresses in self.0.chunk_by(|one, other| block_of(one) == block_of(other)) {
            let block = addresses.first().map(block_of).unwrap_or_default();
            let mut bitmap = 0;
            for address in addresses {
                bitmap |= 1 << ((address >> grain) % BLOCK);
            }
            start_run(block, bitmap);
            start_run(block + 1, 0);
        }
        runs
    }
}

impl Reversed {
    /// Starts with the two final instructions, and returns their labels.
    pub(super) fn ending_in(found: Instruction, missed: Instruction) -> (Self, Label, Label) {
        (Self(vec![found, missed]), Label(1), Label(2))
    }

    /// Prepends instructions.
    pub(super) fn put_first(&mut self, instructions: &[Instruction]) -> Label {
        self.0.extend(instructions.iter().rev());
        Label(self.0.len())
    }

    /// Prepends a lookup of the word at `offset`, and returns its label.
    pub(super) fn search(&mut self, runs: &Runs, offset: u32, found: Label, missed: Label) -> Label {
        let Runs { grain, all } = runs;
        // The program is built back to front, so the steps appear in reverse. Step 3: test the address's bit in the
        // loaded bitmap.
        self.jump(missed);
        self.jump(found);
        let test_bit = self.put_first(&[
            Instruction(SHIFT_RIGHT_BY_INDEX, 0, 0, 0),
            Instruction(JUMP_ANY_BIT, 0, 1, 1),
        ]);
        // Step 2: find the block's run, and load its bitmap.
        self.bisect(
            all,
            Targets {
                found,
                missed,
                test_bit,
            },
        );
        // Step 1: put the address's bit number in the index register, and load its block number.
        self.put_first(&[
            Instruction(LOAD_WORD, 0, 0, offset),
            Instruction(SHIFT_RIGHT, 0, 0, *grain),
            Instruction(AND, 0, 0, BLOCK - 1),
            Instruction(SET_INDEX, 0, 0, 0),
            Instruction(LOAD_WORD, 0, 0, offset),
            Instruction(SHIFT_RIGHT, 0, 0, grain + BLOCK.ilog2()),
        ])
    }

    /// Prepends a binary search for the run that contains the loaded block.
    fn bisect(&mut self, runs: &[Run], targets: Targets) {
        let (lower, upper) = runs.split_at(runs.len() / 2);
        let Some(middle) = upper.first() else {
            return;
        };
        // Only one run is left, so it contains the block.
        if lower.is_empty() {
            match middle.bitmap {
                0 => self.jump(targets.missed),
                u32::MAX => self.jump(targets.found),
                bits => {
                    self.jump(targets.test_bit);
                    self.put_first(&[Instruction(LOAD_NUMBER, 0, 0, bits)]);
                }
            }
            return;
        }
        self.bisect(upper, targets);
        let upper = Label(self.0.len());
        self.bisect(lower, targets);
        // A conditional jump reaches at most 255 instructions.
        if let Ok(distance) = u8::try_from(self.distance(upper)) {
            self.put_first(&[Instruction(
                JUMP_GREATER_OR_EQUAL,
                distance,
                0,
                middle.first_block,
            )]);
        } else {
            self.jump(upper);
            self.put_first(&[Instruction(JUMP_GREATER_OR_EQUAL, 0, 1, middle.first_block)]);
        }
    }

    /// Prepends an unconditional jump.
    fn jump(&mut self, to: Label) {
        let distance = self.distance(to);
        // No program has more than 4,096 instructions.
        self.put_first(&[Instruction(
            JUMP,
            0,
            0,
            u32::try_from(distance).unwrap_or_default(),
        )]);
    }

    /// The offset of a prepended jump to `to`.
    fn distance(&self, to: Label) -> usize {
        self.0.len() - to.0
    }

    pub(super) fn into_program(self) -> impl Iterator<Item = Instruction> {
        self.0.into_iter().rev()
    }
}

fn last_bits(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(address) => address.to_bits(),
        IpAddr::V6(address) => (address.to_bits() & u128::from(u32::MAX)) as u32,
    }
}
