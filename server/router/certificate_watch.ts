/**
 * Polls the router's certificate files, so that a renewed certificate is used without a restart.
 *
 * @module
 */
import { type Clock, delayToNextTick, nullIf, pause } from "../../base/mod.ts";
import { InstanceError, readTls } from "../../pg/instance/mod.ts";
import type { RouterCertificates } from "./data_path/io/openssl.ts";

const CERTIFICATE_CHECK_MS = 5000;

/** Returns the files' contents; null if they are unusable. The agent reports that, and PostgreSQL ignores them too. */
export function readUsableCertificates(files: RouterCertificates): Promise<string | null> {
  return readTls(files).then(JSON.stringify, nullIf(InstanceError));
}

/** Calls `onChange` when the files are first usable, and whenever they have new usable contents. */
export async function watchCertificates(
  files: RouterCertificates,
  clock: Clock,
  signal: AbortSignal,
  onChange: () => void,
): Promise<void> {
  let previous: string | null = null;
  while (!signal.aborted) {
    const contents = await readUsableCertificates(files);
    if (contents !== null && contents !== previous) {
      previous = contents;
      onChange();
    }
    await pause(clock, delayToNextTick(clock.nowMs(), CERTIFICATE_CHECK_MS), signal);
  }
}
