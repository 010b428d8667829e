import { messageOf, pause, systemClock } from "../../base/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import { clockObjection } from "../join/mod.ts";
import { logger } from "../observe/mod.ts";
import { queryBootstrapState } from "../peers/mod.ts";
import { makeOwnCertificate } from "./auto_tls.ts";
import type { Node } from "./node.ts";

/** The interval doubles from the first to the longest: peers may be out of reach just after a start. */
const FIRST_INTERVAL_MS = 1000;
const LONGEST_INTERVAL_MS = 60_000;

const LOG = logger("node");

/** Returns why a due certificate could not be issued, or null. The one that is there may still do. */
export async function tryToRenewCertificate(
  config: NodeConfig,
): Promise<string | null> {
  if (config.raft.tlsCaKey === null) return null;
  try {
    await Deno.mkdir(config.node.dataDir, { recursive: true, mode: 0o700 });
    await makeOwnCertificate(config);
    return null;
  } catch (error) {
    return `This node cannot issue its certificate with tls_ca_key: ${
      messageOf(error)
    }`;
  }
}

async function compareClocks(
  { config, access, relay, stopping, stage }: Node,
): Promise<(string | null)[]> {
  if (stage !== "running") return [];
  const peers = access.membership.roster().members.filter(({ id }) =>
    id !== config.node.id
  );
  return await Promise.all(peers.map(async ({ id, address }) => {
    const answer = await queryBootstrapState(
      relay.http(),
      { id, address },
      stopping.signal,
    ).catch(() => null);
    return answer?.nowMs === undefined
      ? null
      : clockObjection(Date.now() - answer.nowMs, id);
  }));
}

/** Renews the node's certificate and compares its clock with its peers', until it stops. A problem is only logged, once. */
export async function runUpkeep(node: Node): Promise<void> {
  const { signal } = node.stopping;
  let logged: (string | null)[] = [];
  for (
    let ms = FIRST_INTERVAL_MS;;
    ms = Math.min(2 * ms, LONGEST_INTERVAL_MS)
  ) {
    await pause(systemClock(), ms, signal);
    if (signal.aborted) return;
    const problems = [
      await tryToRenewCertificate(node.config),
      ...await compareClocks(node),
    ];
    for (const problem of problems) {
      if (problem !== null && !logged.includes(problem)) LOG.warning(problem);
    }
    logged = problems;
  }
}
