import { assert, assertEquals } from "@std/assert";
import { type NodeCluster, until, withCluster } from "../../kits/nodes/mod.ts";

const TTL_SECONDS = 2;
const CALL_TIMEOUT_MS = 2000;
/** The key attached to the lease: "a" in base64. */
const KEY = "YQ==";

type Json = Readonly<Record<string, unknown>>;

/** Tries each node until one responds with 200. Null if none does. */
async function ask(cluster: NodeCluster, path: string, body: Json): Promise<Json | null> {
  for (const { client } of cluster.up()) {
    const response = await client.fetch(`/v3/${path}`, {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(CALL_TIMEOUT_MS),
    }).catch(() => null);
    if (response?.status === 200) return await response.json();
    await response?.body?.cancel();
  }
  return null;
}

/** Renews a lease once. Returns the local time just before the successful request. */
function keepAlive(cluster: NodeCluster, id: number): Promise<number> {
  return until(async () => {
    const sentMs = performance.now();
    const answer = await ask(cluster, "lease/keepalive", { ID: id });
    if (!answer) return null;
    const { TTL } = answer.result as Json;
    assertEquals(TTL, String(TTL_SECONDS), "the lease has ended early");
    return sentMs;
  }, { what: `lease ${id} is kept alive` });
}

async function grant(cluster: NodeCluster, id: number): Promise<void> {
  const lease = { ID: id, TTL: TTL_SECONDS };
  assert(await ask(cluster, "lease/grant", lease));
  const put = await ask(cluster, "kv/put", { key: KEY, lease: id });
  assert(put);
}

/** Waits until the key is deleted and returns the time. */
function whenGone(cluster: NodeCluster): Promise<number> {
  return until(async () => {
    const answer = await ask(cluster, "kv/range", { key: KEY });
    return answer && !("kvs" in answer) ? performance.now() : null;
  }, { what: "the key goes with its lease" });
}

type Overthrow = (cluster: NodeCluster) => Promise<() => Promise<void>>;

const kill: Overthrow = async (cluster) => {
  const leader = await cluster.leader();
  await leader.kill();
  return async () => {
    leader.restart();
    await leader.ready();
  };
};

const freeze: Overthrow = async (cluster) => {
  const leader = await cluster.leader();
  leader.freeze();
  return () => Promise.resolve(leader.thaw());
};

const hand: Overthrow = async (cluster) => {
  const leader = await cluster.leader();
  const response = await leader.client.fetch("/v1/transfer", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: "{}",
  });
  await response.body?.cancel();
  return () => Promise.resolve();
};

Deno.test("a lease never ends early across leaders that are killed, frozen and replaced", () =>
  withCluster({}, async (cluster) => {
    const overthrows = [kill, freeze, hand];
    for (const [at, overthrow] of overthrows.entries()) {
      const id = at + 1;
      await grant(cluster, id);
      await keepAlive(cluster, id);
      const restore = await overthrow(cluster);
      // Renew the lease through the new leader for longer than its TTL.
      const fromMs = performance.now();
      let aliveMs = fromMs;
      while (aliveMs < fromMs + 2 * TTL_SECONDS * 1000) {
        aliveMs = await keepAlive(cluster, id);
        await until(() => Promise.resolve(performance.now() > aliveMs + 500 || null), {
          what: "it is time to keep it alive again",
        });
      }
      await restore();
      aliveMs = await keepAlive(cluster, id);
      const again = await overthrow(cluster);
      const livedMs = await whenGone(cluster) - aliveMs;
      assert(livedMs >= TTL_SECONDS * 1000, `it lived for ${livedMs} ms only`);
      await again();
    }
  }));
