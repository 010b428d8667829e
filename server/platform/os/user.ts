import { type OsAccount, withLibc } from "../../../base/mod.ts";

/** Constants of prctl(2) and capset(2). */
const PR_SET_DUMPABLE = 4;
const PR_SET_KEEPCAPS = 8;
const CAPABILITY_VERSION = 0x20080522;
const CAP_NET_BIND_SERVICE = 1 << 10;
const RLIMIT_NOFILE = 7;

/**
 * Switches this process from root to another user permanently, with only that user's groups. This applies to all
 * current and future threads.
 *
 * @param kept Whether the process may go on to listen on ports below 1024. Child processes do not inherit that.
 * @throws {Error} If the system refuses. The process must then exit.
 */
export function becomeUser(account: OsAccount, kept: { readonly lowPorts: boolean }): void {
  const { name, uid, gid } = account;
  withLibc(SYMBOLS, (call) => {
    if (kept.lowPorts) call.prctl(PR_SET_KEEPCAPS, 1n, 0n, 0n, 0n);
    // setuid comes last: only root may change the groups.
    const isDone = call.initgroups(new TextEncoder().encode(`${name}\0`), gid) === 0 && call.setgid(gid) === 0 &&
      call.setuid(uid) === 0;
    if (!isDone) {
      throw new Error(
        `pgraft runs as root and may not become ${name}: start it as ${name}, or allow it CAP_SETUID and CAP_SETGID`,
      );
    }
    // A container may lack the capability. The port check reports that later.
    if (!kept.lowPorts || !setCapabilities(call, CAP_NET_BIND_SERVICE)) setCapabilities(call, 0);
    // Other processes of this user must not read from memory what root has loaded.
    call.prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n);
  });
}

/** Sets the capabilities of the calling thread and of the threads it starts later. */
function setCapabilities(call: UserLibcCalls, rights: number): boolean {
  const self = new Uint32Array([CAPABILITY_VERSION, 0]);
  // Effective, permitted and inheritable sets, then the same for the upper 32 bits.
  const wanted = new Uint32Array([rights, rights, 0, 0, 0, 0]);
  return call.capset(new Uint8Array(self.buffer), new Uint8Array(wanted.buffer)) === 0;
}

/** The libc functions for changing the user and resource limits. */
const SYMBOLS = {
  initgroups: { parameters: ["buffer", "u32"], result: "i32" },
  setgid: { parameters: ["u32"], result: "i32" },
  setuid: { parameters: ["u32"], result: "i32" },
  prctl: { parameters: ["i32", "usize", "usize", "usize", "usize"], result: "i32" },
  capset: { parameters: ["buffer", "buffer"], result: "i32" },
  getrlimit: { parameters: ["i32", "buffer"], result: "i32" },
  setrlimit: { parameters: ["i32", "buffer"], result: "i32" },
} as const;

/** The loaded libc functions. */
type UserLibcCalls = Deno.DynamicLibrary<typeof SYMBOLS>["symbols"];

/**
 * As root, raises the hard limit of open files for this process and its children.
 *
 * @param files The required limit. A higher limit is kept.
 */
export function raiseHardFileLimit(files: number): void {
  withLibc(SYMBOLS, (call) => {
    const limit = new BigUint64Array(2);
    const bytes = new Uint8Array(limit.buffer);
    if (call.getrlimit(RLIMIT_NOFILE, bytes) !== 0) return;
    if ((limit[1] ?? 0n) >= BigInt(files)) return;
    limit[1] = BigInt(files);
    // A container may refuse. The router then logs its reduced session limit.
    call.setrlimit(RLIMIT_NOFILE, bytes);
  });
}
