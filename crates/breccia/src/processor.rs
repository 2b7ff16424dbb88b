//! Exits with an error message if the processor lacks instructions that this binary was compiled
//! for.
//!
//! Without this check, the process would die of an illegal instruction with no explanation. The
//! check runs before the allocator and the C++ initializers, because they may use such
//! instructions.

use std::arch::x86_64::{__cpuid, __cpuid_count};

#[used]
#[unsafe(link_section = ".preinit_array")]
static CHECK: extern "C" fn() = check;

const MESSAGE: &[u8] =
    b"error: this build of breccia needs a processor with AVX2 and BMI2 (x86-64-v3): \
on this machine, build it from source with `cargo install`\n";
/// The code of `Exit::Operator`.
const EXIT: i32 = 6;

/// FMA, PCLMULQDQ, MOVBE, AVX, F16C, and OSXSAVE (the operating system saves their registers).
const LEAF_1_ECX: u32 = 1 << 12 | 1 << 1 | 1 << 22 | 1 << 28 | 1 << 29 | 1 << 27;
/// BMI1, AVX2 and BMI2.
const LEAF_7_EBX: u32 = 1 << 3 | 1 << 5 | 1 << 8;
/// LZCNT, which older processors execute as a different instruction.
const EXTENDED_ECX: u32 = 1 << 5;

unsafe extern "C" {
    fn write(file: i32, bytes: *const std::ffi::c_void, length: usize) -> isize;
    fn _exit(code: i32) -> !;
}

extern "C" fn check() {
    let has_all = __cpuid(0).eax >= 7
        && __cpuid(1).ecx & LEAF_1_ECX == LEAF_1_ECX
        && __cpuid_count(7, 0).ebx & LEAF_7_EBX == LEAF_7_EBX
        && __cpuid(0x8000_0001).ecx & EXTENDED_ECX == EXTENDED_ECX;
    if !has_all {
        // SAFETY: neither function needs the C library to be initialized, and `MESSAGE` is valid
        // for its whole length.
        unsafe {
            write(2, MESSAGE.as_ptr().cast(), MESSAGE.len());
            _exit(EXIT);
        }
    }
}
