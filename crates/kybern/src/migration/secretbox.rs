//! Decrypts NaCl's `secretbox` (XSalsa20 and Poly1305), which aws-lc-rs does not support. This code only reads copies
//! of old data, so it makes no effort to run in constant time.

use std::array::from_fn;

/// The size of a key in bytes.
pub(super) const KEY_SIZE: usize = 32;
/// The size of a nonce in bytes.
pub(super) const NONCE_SIZE: usize = 24;
const TAG_SIZE: usize = 16;
const BLOCK_SIZE: usize = 64;

/// The words of Salsa20's state that are constant.
const CONSTANTS: [u32; 4] = [0x6170_7865, 0x3320_646e, 0x7962_2d32, 0x6b20_6574];

/// Decrypts a box. Returns None if the key is wrong or the box was tampered with.
pub(super) fn open(key: &[u8; KEY_SIZE], nonce: &[u8; NONCE_SIZE], sealed: &[u8]) -> Option<Vec<u8>> {
    let (tag, ciphertext) = sealed.split_at_checked(TAG_SIZE)?;
    let (tag_key, stream) = key_stream(key, nonce);
    let is_authentic = poly1305(&tag_key, ciphertext) == tag;
    is_authentic.then(|| ciphertext.iter().zip(stream).map(|(byte, key)| byte ^ key).collect())
}

/// Returns the Poly1305 key and the key stream that encrypts the message.
fn key_stream(key: &[u8; KEY_SIZE], nonce: &[u8; NONCE_SIZE]) -> ([u8; 32], impl Iterator<Item = u8> + use<>) {
    let (nonce_start, nonce_end) = nonce.split_at(16);
    let key = derive_key(&words(key), &words(nonce_start));
    let [low, high] = words(nonce_end);
    let blocks = (0..).map(move |block: u64| salsa20(&key, [low, high, block as u32, (block >> 32) as u32]));
    let mut stream = blocks.flatten();
    let tag_key = from_fn(|_| stream.next().unwrap_or_default());
    (tag_key, stream)
}

/// Reads little-endian words. Missing bytes are zero.
fn words<const N: usize>(bytes: &[u8]) -> [u32; N] {
    from_fn(|word| (0..4).fold(0, |sum, at| sum | u32::from(*bytes.get(4 * word + at).unwrap_or(&0)) << (8 * at)))
}

fn initial_state(key: &[u32; 8], input: [u32; 4]) -> [u32; 16] {
    let [c0, c1, c2, c3] = CONSTANTS;
    let [k0, k1, k2, k3, k4, k5, k6, k7] = *key;
    let [i0, i1, i2, i3] = input;
    [c0, k0, k1, k2, k3, c1, i0, i1, i2, i3, c2, k4, k5, k6, k7, c3]
}

/// Returns a block of the Salsa20 stream. `input` holds the nonce and the block number.
fn salsa20(key: &[u32; 8], input: [u32; 4]) -> [u8; BLOCK_SIZE] {
    let initial = initial_state(key, input);
    let mixed = salsa20_rounds(initial);
    from_fn(|at| mixed[at / 4].wrapping_add(initial[at / 4]).to_le_bytes()[at % 4])
}

/// HSalsa20: derives a subkey from the key and the first 16 bytes of the nonce.
fn derive_key(key: &[u32; 8], nonce: &[u32; 4]) -> [u32; 8] {
    let mixed = salsa20_rounds(initial_state(key, *nonce));
    [0, 5, 10, 15, 6, 7, 8, 9].map(|word: usize| mixed[word])
}

/// Applies the 20 rounds of Salsa20.
fn salsa20_rounds(mut state: [u32; 16]) -> [u32; 16] {
    const COLUMNS: [[usize; 4]; 4] = [[0, 4, 8, 12], [5, 9, 13, 1], [10, 14, 2, 6], [15, 3, 7, 11]];
    const ROWS: [[usize; 4]; 4] = [[0, 1, 2, 3], [5, 6, 7, 4], [10, 11, 8, 9], [15, 12, 13, 14]];
    for _ in 0..10 {
        for [a, b, c, d] in COLUMNS.into_iter().chain(ROWS) {
            state[b] ^= state[a].wrapping_add(state[d]).rotate_left(7);
            state[c] ^= state[b].wrapping_add(state[a]).rotate_left(9);
            state[d] ^= state[c].wrapping_add(state[b]).rotate_left(13);
            state[a] ^= state[d].wrapping_add(state[c]).rotate_left(18);
        }
    }
    state
}

/// Returns the Poly1305 tag of a message by evaluating a polynomial modulo 2^130 - 5. Numbers are represented as five
/// 26-bit digits.
fn poly1305(key: &[u8], message: &[u8]) -> [u8; TAG_SIZE] {
    let [factor, summand] = [0, 16].map(|at: usize| u128::from_le_bytes(from_fn(|byte| key[at + byte])));
    let factor = digits(factor & 0x0fff_fffc_0fff_fffc_0fff_fffc_0fff_ffff, 0);
    let mut sum = [0; 5];
    for block in message.chunks(16) {
        // Each block is padded with a byte of value 1.
        let byte = |at: usize| block.get(at).copied().unwrap_or(u8::from(at == block.len()));
        let block = digits(u128::from_le_bytes(from_fn(byte)), byte(16));
        let sums: [u64; 5] = from_fn(|digit| sum[digit] + block[digit]);
        sum = multiply(&sums, &factor);
    }
    // The sum is below 2^130, but may still be greater than or equal to the modulus. In that case, subtract the
    // modulus.
    let carry = sum.iter().fold(5, |carry, digit| (digit + carry) >> 26);
    sum[0] += 5 * carry;
    let sum = sum.iter().rev().fold(0_u128, |value, digit| (value << 26).wrapping_add(u128::from(*digit)));
    sum.wrapping_add(summand).to_le_bytes()
}

/// Splits a number into 26-bit digits. `top` holds the bits above the lowest 128.
fn digits(value: u128, top: u8) -> [u64; 5] {
    let digit = |at: usize| (value >> (26 * at)) as u64 & DIGIT_MASK;
    [digit(0), digit(1), digit(2), digit(3), digit(4) | u64::from(top) << 24]
}

const DIGIT_MASK: u64 = (1 << 26) - 1;

fn multiply(a: &[u64; 5], b: &[u64; 5]) -> [u64; 5] {
    let mut product = [0; 5];
    for (i, a) in a.iter().enumerate() {
        for (j, b) in b.iter().enumerate() {
            // 2^130 is congruent to 5 modulo 2^130 - 5.
            product[(i + j) % 5] += a * b * if i + j < 5 { 1 } else { 5 };
        }
    }
    // Propagate the carries. Two passes are enough, because the second can carry at most 5 into the first digit.
    for _ in 0..2 {
        for digit in 0..5 {
            let carry = product[digit] >> 26;
            product[digit] &= DIGIT_MASK;
            product[(digit + 1) % 5] += carry * if digit < 4 { 1 } else { 5 };
        }
    }
    product
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Encrypts a message.
    pub fn seal(key: &[u8; KEY_SIZE], nonce: &[u8; NONCE_SIZE], message: &[u8]) -> Vec<u8> {
        let (tag_key, stream) = key_stream(key, nonce);
        let ciphertext: Vec<u8> = message.iter().zip(stream).map(|(byte, key)| byte ^ key).collect();
        [&poly1305(&tag_key, &ciphertext)[..], &ciphertext].concat()
    }

    fn hex<const N: usize>(digits: &str) -> [u8; N] {
        hex::decode(digits).unwrap().try_into().unwrap()
    }

    #[test]
    fn nacl_test_vector_is_decrypted() {
        // From NaCl's tests/secretbox.c.
        let key = hex("1b27556473e985d462cd51197a9a46c76009549eac6474f206c4ee0844f68389");
        let nonce = hex("69696ee955b62b73cd62bda875fc73d68219e0036b7a0b37");
        let message: [u8; 131] = hex(concat!(
            "be075fc53c81f2d5cf141316ebeb0c7b5228c52a4c62cbd44b66849b64244ffc",
            "e5ecbaaf33bd751a1ac728d45e6c61296cdc3c01233561f41db66cce314adb31",
            "0e3be8250c46f06dceea3a7fa1348057e2f6556ad6b1318a024a838f21af1fde",
            "048977eb48f59ffd4924ca1c60902e52f0a089bc76897040e082f93776384864",
            "5e0705"
        ));
        let mut sealed: [u8; 147] = hex(concat!(
            "f3ffc7703f9400e52a7dfb4b3d3305d98e993b9f48681273c29650ba32fc76ce",
            "48332ea7164d96a4476fb8c531a1186ac0dfc17c98dce87b4da7f011ec48c972",
            "71d2c20f9b928fe2270d6fb863d51738b48eeee314a7cc8ab932164548e526ae",
            "90224368517acfeabd6bb3732bc0e9da99832b61ca01b6de56244a9e88d5f9b3",
            "7973f622a43d14a6599b1f654cb45a74e355a5"
        ));
        assert_eq!(open(&key, &nonce, &sealed).as_deref(), Some(&message[..]));
        for at in [0, 15, 16, 100, 146] {
            sealed[at] ^= 1;
            assert_eq!(open(&key, &nonce, &sealed), None, "{at}");
            sealed[at] ^= 1;
        }
        assert_eq!(open(&key, &nonce, &sealed[..15]), None);
    }

    #[test]
    fn go_test_vector_is_decrypted() {
        // From secretbox_test.go in golang.org/x/crypto.
        let sealed: [u8; 80] = hex(concat!(
            "8442bc313f4626f1359e3b50122b6ce6fe66ddfe7d39d14e637eb4fd5b45bead",
            "ab55198df6ab5368439792a23c87db70acb6156dc5ef957ac04f6276cf6093b8",
            "4be77ff0849cc33e34b7254d5a8f65ad"
        ));
        assert_eq!(open(&[1; KEY_SIZE], &[2; NONCE_SIZE], &sealed), Some(vec![3; 64]));
    }
}
