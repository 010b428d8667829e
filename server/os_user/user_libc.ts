/** The libc functions for changing the user and resource limits. */
const SYMBOLS = {
  initgroups: { parameters: ["buffer", "u32"], result: "i32" },
  setgid: { parameters: ["u32"], result: "i32" },
  setuid: { parameters: ["u32"], result: "i32" },
  prctl: {
    parameters: ["i32", "usize", "usize", "usize", "usize"],
    result: "i32",
  },
  capset: { parameters: ["buffer", "buffer"], result: "i32" },
  getrlimit: { parameters: ["i32", "buffer"], result: "i32" },
  setrlimit: { parameters: ["i32", "buffer"], result: "i32" },
} as const;

/** The loaded libc functions. */
export type UserLibcCalls = Deno.DynamicLibrary<typeof SYMBOLS>["symbols"];

/** Opens the C library for the duration of `run`. */
export function withLibc<T>(run: (call: UserLibcCalls) => T): T {
  const library = Deno.dlopen("libc.so.6", SYMBOLS);
  try {
    return run(library.symbols);
  } finally {
    library.close();
  }
}
