//! Makes the system's random numbers deterministic in a simulation. The standard library and the `getrandom` and `rand`
//! crates link to this `getrandom` function instead of the C library's.

use nix::libc::{SYS_getrandom, c_uint, c_void, size_t, ssize_t, syscall};
use std::cell::Cell;

thread_local! {
    /// The number of random bytes that this thread has generated. Each thread has its own count, because thread
    /// scheduling is not deterministic.
    static BYTE_COUNT: Cell<u64> = const { Cell::new(0) };
}

#[expect(unsafe_code, reason = "there is no other way to make hash maps and election timeouts repeatable")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: size_t, flags: c_uint) -> ssize_t {
    let Some(seed) = super::seed() else {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { syscall(SYS_getrandom, buffer, length, flags) } as ssize_t;
    };
    for offset in 0..length {
        let byte_count = BYTE_COUNT.get().wrapping_add(1);
        BYTE_COUNT.set(byte_count);
        // SAFETY: the caller passes a buffer of this length.
        unsafe { buffer.cast::<u8>().add(offset).write(pseudorandom_byte(seed, byte_count)) };
    }
    length as ssize_t
}

/// Returns the byte at `index` in the pseudorandom sequence for a seed.
fn pseudorandom_byte(seed: u64, index: u64) -> u8 {
    (kybern_fuzz::Random::new(seed.wrapping_mul(0x9e37_79b9) ^ (index << 20)).number() >> 32) as u8
}
