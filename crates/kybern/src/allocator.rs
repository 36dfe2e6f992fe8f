//! The memory allocator and its settings. Freed memory is returned to the system after half a second, and using only
//! two arenas limits how much is retained. (Without these settings, a burst that wrote 40 MB of objects left 650 MB
//! allocated.)

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// jemalloc reads this symbol before `main`; it must be a C string with exactly this name.
#[expect(unsafe_code, reason = "jemalloc finds its settings by symbol; nothing else can reach it before main")]
#[unsafe(export_name = "malloc_conf")]
pub static SETTINGS: &[u8; 86] =
    b"background_thread:true,dirty_decay_ms:500,muzzy_decay_ms:0,narenas:2,tcache_max:16384\0";
