import { withLibc } from "./user_libc.ts";

const RLIMIT_NOFILE = 7;

/**
 * As root, raises the hard limit of open files for this process and its children.
 *
 * @param files The required limit. A higher limit is kept.
 */
export function raiseHardFileLimit(files: number): void {
  withLibc((call) => {
    const limit = new BigUint64Array(2);
    const bytes = new Uint8Array(limit.buffer);
    if (call.getrlimit(RLIMIT_NOFILE, bytes) !== 0) return;
    if ((limit[1] ?? 0n) >= BigInt(files)) return;
    limit[1] = BigInt(files);
    // A container may refuse. The router then logs its reduced session limit.
    call.setrlimit(RLIMIT_NOFILE, bytes);
  });
}
