//! The compiled eBPF programs, which are part of the agent's binary.

/// The kernel programs as built by `cargo xtask build-ebpf`; empty if they were not built.
pub static OBJECT: &[u8] = {
    // The ELF parser needs aligned data.
    #[repr(C, align(8))]
    struct Aligned<T: ?Sized>(T);
    static ALIGNED: &Aligned<[u8]> = &Aligned(*include_bytes!(concat!(env!("OUT_DIR"), "/probes.o")));
    &ALIGNED.0
};
