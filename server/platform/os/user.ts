/**
 * Drops root privileges. Deno has no API for that, so this module calls libc.
 *
 * @module
 */
import { type OsAccount, withLibc } from "../../../base/mod.ts";

/** Constants of prctl(2), capset(2) and getrlimit(2). */
const PR_SET_DUMPABLE = 4;
const PR_SET_KEEPCAPS = 8;
const CAPABILITY_VERSION = 0x20080522;
const CAP_NET_BIND_SERVICE = 1 << 10;
const RLIMIT_NOFILE = 7;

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
 * Switches this process from root to another user permanently, with only that user's groups. This applies to all
 * current and future threads.
 *
 * @param options With `lowPorts`, the process may still listen on ports below 1024. Its children may not.
 * @throws {Error} If the system refuses. The process must then exit.
 */
export function becomeUser(account: OsAccount, { lowPorts }: { readonly lowPorts: boolean }): void {
  const { name, uid, gid } = account;
  withLibc(SYMBOLS, (libc) => {
    // setuid clears all capabilities unless this flag is set. If the call fails, so does keeping the capability below.
    if (lowPorts) libc.prctl(PR_SET_KEEPCAPS, 1n, 0n, 0n, 0n);
    // setuid comes last: only root may change the groups.
    const hasSwitched = libc.initgroups(new TextEncoder().encode(`${name}\0`), gid) === 0 && libc.setgid(gid) === 0 &&
      libc.setuid(uid) === 0;
    if (!hasSwitched) {
      throw new Error(
        `Could not switch from root to user ${name}: start pgraft as ${name}, or grant CAP_SETUID and CAP_SETGID`,
      );
    }

    // A container may lack the capability. The port check reports that later.
    const keepsCapability = lowPorts && setCapabilities(libc, CAP_NET_BIND_SERVICE);
    // Without PR_SET_KEEPCAPS, setuid has already cleared the capabilities.
    const hasDropped = keepsCapability || setCapabilities(libc, 0) || !lowPorts;
    if (!hasDropped) throw new Error(`Could not drop root capabilities: start pgraft as ${name}`);
    // Other processes of this user must not read from memory what root has loaded.
    libc.prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n);
  });
}

/** Sets the capabilities of the calling thread and of the threads it starts later. */
function setCapabilities(libc: UserLibcCalls, capabilities: number): boolean {
  const header = new Uint32Array([CAPABILITY_VERSION, 0]);
  // Effective, permitted and inheritable sets, then the same for the upper 32 bits.
  const sets = new Uint32Array([capabilities, capabilities, 0, 0, 0, 0]);
  return libc.capset(new Uint8Array(header.buffer), new Uint8Array(sets.buffer)) === 0;
}

/**
 * As root, raises the hard limit of open files for this process and its children.
 *
 * @param files The required limit. A higher limit is kept.
 */
export function raiseHardFileLimit(files: number): void {
  withLibc(SYMBOLS, (libc) => {
    // A `struct rlimit`: the soft limit, then the hard limit.
    const limit = new BigUint64Array(2);
    const bytes = new Uint8Array(limit.buffer);
    // If the current limit is unknown, leave it alone: setting it could lower it.
    if (libc.getrlimit(RLIMIT_NOFILE, bytes) !== 0) return;
    const [, hardLimit] = limit;
    if (hardLimit !== undefined && hardLimit >= BigInt(files)) return;
    limit[1] = BigInt(files);
    // A container may refuse. The router then logs its reduced session limit.
    libc.setrlimit(RLIMIT_NOFILE, bytes);
  });
}
