import type { OsAccount } from "../../base/mod.ts";
import { type UserLibcCalls, withLibc } from "./user_libc.ts";

/** Constants of prctl(2) and capset(2). */
const PR_SET_DUMPABLE = 4;
const PR_SET_KEEPCAPS = 8;
const CAPABILITY_VERSION = 0x20080522;
const CAP_NET_BIND_SERVICE = 1 << 10;

/** The capabilities to keep after dropping root. */
export interface KeptCapabilities {
  /** Whether the process may go on to listen on ports below 1024. */
  readonly lowPorts: boolean;
}

/**
 * Switches this process from root to another user permanently, with only that user's groups. This applies to all
 * current and future threads.
 *
 * @param account The user.
 * @param kept The capabilities to keep. Child processes do not inherit them.
 * @throws {Error} If the system refuses. The process must then exit.
 */
export function becomeUser(account: OsAccount, kept: KeptCapabilities): void {
  const { name, uid, gid } = account;
  withLibc((call) => {
    if (kept.lowPorts) call.prctl(PR_SET_KEEPCAPS, 1n, 0n, 0n, 0n);
    // setuid comes last: only root may change the groups.
    const isDone =
      call.initgroups(new TextEncoder().encode(`${name}\0`), gid) === 0 &&
      call.setgid(gid) === 0 && call.setuid(uid) === 0;
    if (!isDone) {
      throw new Error(
        `pgraft runs as root and may not become ${name}: start it as ${name}, or allow it CAP_SETUID and CAP_SETGID`,
      );
    }
    // A container may lack the capability. The port check reports that later.
    if (!kept.lowPorts || !setCapabilities(call, CAP_NET_BIND_SERVICE)) {
      setCapabilities(call, 0);
    }
    // Other processes of this user must not read from memory what root has loaded.
    call.prctl(PR_SET_DUMPABLE, 0n, 0n, 0n, 0n);
  });
}

/** Sets the capabilities of the calling thread and of the threads it starts later. */
function setCapabilities(call: UserLibcCalls, rights: number): boolean {
  const self = new Uint32Array([CAPABILITY_VERSION, 0]);
  // Effective, permitted and inheritable sets, then the same for the upper 32 bits.
  const wanted = new Uint32Array([rights, rights, 0, 0, 0, 0]);
  return call.capset(
    new Uint8Array(self.buffer),
    new Uint8Array(wanted.buffer),
  ) === 0;
}
