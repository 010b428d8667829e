import { type HostPort, probePort } from "../../base/mod.ts";

/** How long to wait for a refusal. A timeout proves nothing. */
const REFUSAL_TIMEOUT_MS = 50;

/**
 * Whether a port refuses connections, which proves that nobody listens there.
 *
 * @param address Where.
 * @returns Whether it refused; false when it answered or stayed silent.
 */
export async function isRefused({ host, port }: HostPort): Promise<boolean> {
  const signal = AbortSignal.timeout(REFUSAL_TIMEOUT_MS);
  const { kind } = await probePort({ host, port }, signal);
  return kind === "refused";
}
