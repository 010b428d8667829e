/**
 * Calls into the C library, for the system functions that Deno does not expose.
 *
 * @module
 */

/** Opens the C library for the duration of `run`. */
export function withLibc<S extends Deno.ForeignLibraryInterface, T>(
  symbols: S,
  run: (libc: Deno.DynamicLibrary<S>["symbols"]) => T,
): T {
  const library = Deno.dlopen("libc.so.6", symbols);
  try {
    return run(library.symbols);
  } finally {
    library.close();
  }
}

/**
 * Returns freed memory to the system. Deno parses the whole program before it runs it, and the C library would keep the
 * 50 MB that this took.
 */
export function releaseFreedMemory(): void {
  withLibc({ malloc_trim: { parameters: ["usize"], result: "i32", optional: true } }, (libc) => libc.malloc_trim?.(0n));
}
