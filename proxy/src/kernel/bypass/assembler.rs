//! An assembler for the few eBPF instructions (RFC 9669) that the bypass program needs.
//!
//! Compiling C or Rust to eBPF would need a second toolchain to build FerroLB, or a binary in the repository.

use std::collections::BTreeMap;
use std::os::fd::{AsRawFd as _, OwnedFd};

/// A helper takes its arguments in `R1` to `R5`, overwrites them, and returns its result in `R0`. It keeps the others.
#[derive(Clone, Copy)]
pub(super) enum Register {
    R0 = 0,
    R1 = 1,
    R2 = 2,
    R3 = 3,
    R4 = 4,
    R6 = 6,
    R7 = 7,
    R8 = 8,
    R9 = 9,
    /// The end of the stack, whose variables have negative offsets.
    Stack = 10,
}

#[derive(Clone, Copy)]
pub(super) enum Operand {
    Register(Register),
    Constant(i32),
}

/// The width of a memory access. Here and below, the discriminant is the part of the opcode that selects the variant.
#[derive(Clone, Copy)]
pub(super) enum Size {
    U8 = 0x10,
    U16 = 0x08,
    U32 = 0x00,
    U64 = 0x18,
}

#[derive(Clone, Copy)]
pub(super) enum Operation {
    Add = 0x00,
    Subtract = 0x10,
    Or = 0x40,
    And = 0x50,
    ShiftLeft = 0x60,
    ShiftRight = 0x70,
}

/// An unsigned comparison.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    Equal = 0x10,
    Greater = 0x20,
    HasAnyBit = 0x40,
    NotEqual = 0x50,
    Less = 0xa0,
}

/// The discriminant is the kernel's `bpf_func_id`.
#[derive(Clone, Copy)]
pub(super) enum Helper {
    MapLookup = 1,
    MapUpdate = 2,
    LoadBytes = 26,
    BootTime = 125,
}

const LOAD_64: u8 = 0x18;
const LOAD: u8 = 0x61;
const STORE: u8 = 0x63;
const ATOMIC_ADD_64: u8 = 0xdb;
const ARITHMETIC_64: u8 = 0x07;
const MOVE: u8 = 0xb0;
const JUMP: u8 = 0x05;
const JUMP_32: u8 = 0x06;
const CALL: u8 = 0x85;
const EXIT: u8 = 0x95;
/// The bit that makes the second operand a register.
const FROM_REGISTER: u8 = 0x08;

/// In a 64-bit load, these values of the source field make the kernel substitute a map, or the address of its value.
const MAP_DESCRIPTOR: u8 = 1;
const MAP_VALUE: u8 = 2;

/// `L` is the type of the jump targets.
pub(super) struct Assembler<L> {
    instructions: Vec<Instruction<L>>,
    labels: BTreeMap<L, usize>,
}

struct Instruction<L> {
    opcode: u8,
    destination: u8,
    source: u8,
    offset: i16,
    constant: i32,
    /// For a jump, the label from which `offset` is computed at the end.
    target: Option<L>,
}

impl<L: Copy + Ord> Assembler<L> {
    pub(super) const fn new() -> Self {
        Self {
            instructions: Vec::new(),
            labels: BTreeMap::new(),
        }
    }

    /// Names the next instruction.
    pub(super) fn label(&mut self, label: L) {
        self.labels.insert(label, self.instructions.len());
    }

    pub(super) fn set(&mut self, register: Register, value: impl Into<Operand>) {
        self.with_operand(ARITHMETIC_64 | MOVE, register, value.into(), None);
    }

    pub(super) fn apply(&mut self, operation: Operation, register: Register, value: impl Into<Operand>) {
        self.with_operand(ARITHMETIC_64 | operation as u8, register, value.into(), None);
    }

    pub(super) fn load(&mut self, register: Register, size: Size, base: Register, offset: i16) {
        self.push(LOAD | size as u8, register as u8, base as u8, offset, 0);
    }

    pub(super) fn store(&mut self, size: Size, base: Register, offset: i16, value: Register) {
        self.push(STORE | size as u8, base as u8, value as u8, offset, 0);
    }

    /// Adds `value` to the 64-bit number at `address`.
    pub(super) fn add_atomically(&mut self, address: Register, value: Register) {
        self.push(ATOMIC_ADD_64, address as u8, value as u8, 0, 0);
    }

    pub(super) fn set_to_stack_address(&mut self, register: Register, offset: i16) {
        self.set(register, Register::Stack);
        self.apply(Operation::Add, register, i32::from(offset));
    }

    pub(super) fn set_to_map(&mut self, register: Register, map: &OwnedFd) {
        self.push(LOAD_64, register as u8, MAP_DESCRIPTOR, 0, map.as_raw_fd());
        self.push(0, 0, 0, 0, 0);
    }

    /// Loads the address of the value of an array that has one element.
    pub(super) fn set_to_only_value(&mut self, register: Register, array: &OwnedFd) {
        self.push(LOAD_64, register as u8, MAP_VALUE, 0, array.as_raw_fd());
        self.push(0, 0, 0, 0, 0);
    }

    pub(super) fn jump(&mut self, target: L) {
        self.with_operand(JUMP, Register::R0, Operand::Constant(0), Some(target));
    }

    pub(super) fn jump_if(
        &mut self,
        register: Register,
        condition: Condition,
        value: impl Into<Operand>,
        target: L,
    ) {
        self.with_operand(JUMP | condition as u8, register, value.into(), Some(target));
    }

    /// Compares the lower 32 bits. [`Self::jump_if`] would extend the constant's sign.
    pub(super) fn jump_unless_word(&mut self, register: Register, word: [u8; 4], target: L) {
        let value = Operand::Constant(i32::from_ne_bytes(word));
        self.with_operand(JUMP_32 | Condition::NotEqual as u8, register, value, Some(target));
    }

    pub(super) fn call(&mut self, helper: Helper) {
        self.push(CALL, 0, 0, 0, helper as i32);
    }

    pub(super) fn exit(&mut self, verdict: i32) {
        self.set(Register::R0, verdict);
        self.push(EXIT, 0, 0, 0, 0);
    }

    /// Encodes the program for a little-endian machine. A jump to a missing label leaves the program, which the
    /// kernel's verifier rejects.
    pub(super) fn finish(self) -> Vec<[u8; 8]> {
        let encode = |(index, instruction): (usize, &Instruction<L>)| {
            let offset = match instruction.target.map(|label| self.labels.get(&label)) {
                None => instruction.offset,
                Some(Some(&target)) => target as i16 - index as i16 - 1,
                Some(None) => i16::MAX,
            };
            let registers = instruction.source << 4 | instruction.destination;
            let [offset_0, offset_1] = offset.to_le_bytes();
            let [a, b, c, d] = instruction.constant.to_le_bytes();
            [instruction.opcode, registers, offset_0, offset_1, a, b, c, d]
        };
        self.instructions.iter().enumerate().map(encode).collect()
    }

    fn with_operand(&mut self, opcode: u8, register: Register, operand: Operand, target: Option<L>) {
        let (opcode, source, constant) = match operand {
            Operand::Register(source) => (opcode | FROM_REGISTER, source as u8, 0),
            Operand::Constant(constant) => (opcode, 0, constant),
        };
        self.instructions.push(Instruction {
            opcode,
            destination: register as u8,
            source,
            offset: 0,
            constant,
            target,
        });
    }

    fn push(&mut self, opcode: u8, destination: u8, source: u8, offset: i16, constant: i32) {
        self.instructions.push(Instruction {
            opcode,
            destination,
            source,
            offset,
            constant,
            target: None,
        });
    }
}

impl From<Register> for Operand {
    fn from(register: Register) -> Self {
        Self::Register(register)
    }
}

impl From<i32> for Operand {
    fn from(constant: i32) -> Self {
        Self::Constant(constant)
    }
}
