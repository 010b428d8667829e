import { assert, assertEquals } from "@std/assert";
import type { Socket } from "node:net";
import { dirname, join } from "node:path";
import { connect } from "node:tls";
import { parseHostPort, pause, present, systemClock } from "../../../base/mod.ts";
import { readUsage } from "../../bench/measure/usage.ts";
import { print } from "../../kits/base/print.ts";
import { type ClusterNode, NodeClient, okValue } from "../../kits/nodes/mod.ts";
import { type PgCluster, withPgCluster } from "../../kits/postgres/mod.ts";

const MB = 1024 ** 2;
const MAX_GROWTH_BYTES = 150 * MB;
const CONNECTIONS = 1500;
const ROUNDS = 20;
const ROUND_MS = 250;
const LARGE = "x".repeat(900_000);

/** A permission, a request sent on every connection and never read, and what the token's owner does meanwhile. */
type Flood = readonly [what: string, permission: string, call: string, body?: string, put?: string];

const FLOODS: readonly Flood[] = [
  ["requests that wait", "read", "GET /v1/log/wait?index=1000000&timeout_ms=60000"],
  ["event streams", "read", "GET /v1/events"],
  ["lists that are not read", "keys", "GET /v1/kv?prefix=large"],
  ["watches that are not read", "keys", "GET /v1/watch?prefix=large", "", LARGE],
  ["conflicts that return a large value", "keys", "PUT /v1/kv/large0", '{"value":"","if_revision":1000000}'],
  ["unread files of the page", "keys", "GET /ui/page.js"],
  ["refused bodies", "read", "PUT /v1/kv/large0", JSON.stringify({ value: LARGE })],
  ["large bodies", "keys", "PUT /v1/kv/large0", JSON.stringify({ value: LARGE, if_revision: 1000000 })],
];

async function residentBytes(node: ClusterNode): Promise<number> {
  return present((await readUsage([node.process().pid]))[0], "the node's usage").residentBytes;
}

async function survive(
  cluster: PgCluster,
  [what, permission, call, body = "", put]: Flood,
  number: number,
): Promise<void> {
  const { primary: { agent: primary }, epoch } = await cluster.settled();
  const make = async (name: string): Promise<string> =>
    (okValue(await primary.client.request("POST", "/v1/tokens", { name, permission })) as { token: string }).token;
  const [token, othersToken] = [await make(`hostile${number}`), await make(`other${number}`)];
  const ca = await Deno.readTextFile(join(dirname(primary.configFile), "ca.crt"));
  using other = new NodeClient({ api: primary.api, ca, token: othersToken });
  const { host, port } = present(parseHostPort(primary.api), "the API's address");
  const request = new TextEncoder().encode(
    `${call} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${token}\r\ncontent-length: ${body.length}\r\n\r\n${body}`,
  );
  const before = await residentBytes(primary);
  const sockets: Socket[] = [];
  let most = before;
  try {
    for (let round = 0; round < ROUNDS; round++) {
      for (let left = 2 * CONNECTIONS / ROUNDS; left > 0 && sockets.length < CONNECTIONS; left--) {
        const socket = connect({ port, host, ca }, () => [1, 2, 3].forEach(() => socket.write(request)));
        sockets.push(socket.on("error", () => {}));
      }
      if (put) okValue(await primary.client.request("PUT", "/v1/kv/large0", { value: put }));
      await pause(systemClock(), ROUND_MS);
      for (const path of ["/primary", "/livez", "/v1/kv/small"]) {
        assertEquals((await other.request("GET", path)).status, 200, path);
      }
      most = Math.max(most, await residentBytes(primary));
      if (most - before >= 3 * MAX_GROWTH_BYTES) break;
    }
  } finally {
    for (const socket of sockets) socket.destroy();
  }
  print(`${what}: ${Math.round((most - before) / MB)} MB more`);
  assert(most - before < MAX_GROWTH_BYTES);
  assertEquals((await cluster.settled()).epoch, epoch);
}

for (const [number, flood] of FLOODS.entries()) {
  Deno.test(`a token's ${flood[0]} harm no other caller`, () =>
    withPgCluster({ areServices: true }, async (cluster) => {
      const { primary: { agent: primary } } = await cluster.settled();
      okValue(await primary.client.request("PUT", "/v1/kv/small", { value: "1" }));
      for (let key = 0; key < 8; key++) {
        okValue(await primary.client.request("PUT", `/v1/kv/large${key}`, { value: LARGE }));
      }
      await survive(cluster, flood, number);
    }));
}
