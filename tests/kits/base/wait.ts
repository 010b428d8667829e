import { pollUntil, systemClock } from "../../../base/mod.ts";

const POLL_MS = 2;

/** Waits for a condition of code in this process. Unlike `until()`, it fails at the first exception. */
export async function waitFor(what: string, isSo: () => boolean | Promise<boolean>, timeoutMs = 10_000): Promise<void> {
  const seen = await pollUntil(async () => await isSo() || null, { clock: systemClock(), timeoutMs, everyMs: POLL_MS });
  if (seen === null) throw new Error(`Did not happen within ${timeoutMs} ms: ${what}`);
}
