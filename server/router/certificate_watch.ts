/**
 * Polls the router's certificate files, so that a renewed certificate is used without a restart.
 *
 * @module
 */
import { type Clock, delayToNextTick, nullIf, pause } from "../../base/mod.ts";
import { InstanceError, readTls } from "../../pg/instance/mod.ts";
import { logAtDebug } from "../platform/observe/logger.ts";
import { firstExpiry, lastExpiryMs } from "../platform/tls/chain.ts";
import type { RouterCertificates } from "./data_path/io/openssl.ts";

const CERTIFICATE_CHECK_MS = 5000;

/** The PEM text of each file. */
type CertificateContents = Readonly<Record<keyof RouterCertificates, string>>;

/** Returns the files' contents; null if they are unusable. The agent reports that, and PostgreSQL ignores them too. */
export function readUsableCertificates(files: RouterCertificates): Promise<CertificateContents | null> {
  return readTls(files).catch(nullIf(InstanceError));
}

/** When TLS logins begin to fail, because clients cannot verify the router, or the router cannot verify a server. */
export function expiryMsOf(contents: CertificateContents): number {
  try {
    return Math.min(firstExpiry(contents)?.expiresAtMs ?? Infinity, lastExpiryMs(contents.ca));
  } catch (error) {
    // OpenSSL may accept a format that node:crypto lacks.
    logAtDebug("Could not read the expiry of the router's certificates")(error);
    return Infinity;
  }
}

/** Calls `onChange` when the files are first usable, and whenever they have new usable contents. */
export async function watchCertificates(
  files: RouterCertificates,
  clock: Clock,
  signal: AbortSignal,
  onChange: (contents: CertificateContents) => void,
): Promise<void> {
  let previous: string | null = null;
  while (!signal.aborted) {
    const contents = await readUsableCertificates(files);
    if (contents !== null && JSON.stringify(contents) !== previous) {
      previous = JSON.stringify(contents);
      onChange(contents);
    }
    await pause(clock, delayToNextTick(clock.nowMs(), CERTIFICATE_CHECK_MS), signal);
  }
}
