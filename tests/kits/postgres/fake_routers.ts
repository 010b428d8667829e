/**
 * Standalone routers that only poll, and report whatever a test wants.
 *
 * @module
 */
import { pause, Scope, systemClock } from "../../../base/mod.ts";
import { POLL_MS } from "../../../server/router/router_update.ts";
import type { RouterPoll } from "../../../server/router/schemas.ts";
import { routerPoll } from "../server/router_poll_kit.ts";
import { runCtl } from "./live_ctl_kit.ts";
import { authorityFileOf, type PgCluster, type PgNode } from "./mod.ts";

export interface FakeRouter {
  /** The loopback address from which it polls. */
  readonly address: string;
  readonly poll: Partial<RouterPoll>;
}

/** Creates a token, and polls the nodes for each router until the result is disposed of. There is no goodbye. */
export async function startFakeRouters(
  cluster: PgCluster,
  tokenName: string,
  routers: readonly FakeRouter[],
  nodes: readonly PgNode[] = cluster.nodes,
): Promise<AsyncDisposable> {
  const token = (await runCtl(cluster, `token create ${tokenName} --permission route`)).trim();
  const caCerts = [await Deno.readTextFile(authorityFileOf(cluster.node(1).agent))];
  const scope = new Scope();
  for (const { address, poll } of routers) {
    scope.spawn(async (signal) => {
      using client = Deno.createHttpClient({ caCerts, localAddress: address });
      for (let sequence = 1; !signal.aborted; sequence++) {
        const body = JSON.stringify(routerPoll({ router: address, sequence, ...poll }));
        const request = { client, method: "POST", headers: { authorization: `Bearer ${token}` }, body };
        // A node may be down, or not know the token yet.
        await Promise.allSettled(
          nodes.map(async ({ agent }) => (await fetch(`https://${agent.api}/v1/routers/poll`, request)).text()),
        );
        await pause(systemClock(), POLL_MS, signal);
      }
    });
  }
  return { [Symbol.asyncDispose]: () => scope.close() };
}
