/**
 * A client with a valid token floods the HTTP API and never reads the responses. The node's memory must stay bounded,
 * and other clients must still be served.
 *
 * @module
 */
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
const LARGE_VALUE = "x".repeat(900_000);

/** The token's permission, the request that each connection sends, and a value that is written meanwhile. */
type Flood = readonly [what: string, permission: string, call: string, body?: string, put?: string];

const FLOODS: readonly Flood[] = [
  ["requests that wait", "read", "GET /v1/log/wait?index=1000000&timeout_ms=60000"],
  ["event streams", "read", "GET /v1/events"],
  ["lists that are not read", "keys", "GET /v1/kv?prefix=large"],
  ["watches that are not read", "keys", "GET /v1/watch?prefix=large", "", LARGE_VALUE],
  ["conflicts that return a large value", "keys", "PUT /v1/kv/large0", '{"value":"","if_revision":1000000}'],
  ["unread files of the web UI", "keys", "GET /ui/page.js"],
  ["refused bodies", "read", "PUT /v1/kv/large0", JSON.stringify({ value: LARGE_VALUE })],
  ["large bodies", "keys", "PUT /v1/kv/large0", JSON.stringify({ value: LARGE_VALUE, if_revision: 1000000 })],
];

async function residentBytes(node: ClusterNode): Promise<number> {
  return present((await readUsage([node.process().pid]))[0], "the node's usage").residentBytes;
}

async function assertSurvives(
  cluster: PgCluster,
  [what, permission, call, body = "", put]: Flood,
  number: number,
): Promise<void> {
  const { primary: { agent: primary }, epoch } = await cluster.settled();
  const createToken = async (name: string): Promise<string> =>
    (okValue(await primary.client.request("POST", "/v1/tokens", { name, permission })) as { token: string }).token;
  const [token, bystanderToken] = [await createToken(`hostile${number}`), await createToken(`other${number}`)];
  const ca = await Deno.readTextFile(join(dirname(primary.configFile), "ca.crt"));
  using bystander = new NodeClient({ api: primary.api, ca, token: bystanderToken });
  const { host, port } = present(parseHostPort(primary.api), "the API's address");
  const request = new TextEncoder().encode(
    `${call} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${token}\r\ncontent-length: ${body.length}\r\n\r\n${body}`,
  );

  const before = await residentBytes(primary);
  const sockets: Socket[] = [];
  let peak = before;
  try {
    for (let round = 0; round < ROUNDS; round++) {
      // All connections are open after half of the rounds. Each pipelines three requests.
      for (let left = 2 * CONNECTIONS / ROUNDS; left > 0 && sockets.length < CONNECTIONS; left--) {
        const socket = connect({ port, host, ca }, () => [1, 2, 3].forEach(() => socket.write(request)));
        sockets.push(socket.on("error", () => {}));
      }
      if (put) okValue(await primary.client.request("PUT", "/v1/kv/large0", { value: put }));
      await pause(systemClock(), ROUND_MS);

      for (const path of ["/primary", "/livez", "/v1/kv/small"]) {
        assertEquals((await bystander.request("GET", path)).status, 200, path);
      }
      peak = Math.max(peak, await residentBytes(primary));
      // Stop before a leak exhausts the machine.
      if (peak - before >= 3 * MAX_GROWTH_BYTES) break;
    }
  } finally {
    for (const socket of sockets) socket.destroy();
  }

  print(`${what}: ${Math.round((peak - before) / MB)} MB more`);
  assert(peak - before < MAX_GROWTH_BYTES);
  assertEquals((await cluster.settled()).epoch, epoch);
}

for (const [number, flood] of FLOODS.entries()) {
  const [description] = flood;
  Deno.test(`a flood of ${description} does not affect other clients`, () =>
    withPgCluster({ areServices: true }, async (cluster) => {
      const { primary: { agent: primary } } = await cluster.settled();
      okValue(await primary.client.request("PUT", "/v1/kv/small", { value: "1" }));
      for (let key = 0; key < 8; key++) {
        okValue(await primary.client.request("PUT", `/v1/kv/large${key}`, { value: LARGE_VALUE }));
      }

      await assertSurvives(cluster, flood, number);
    }));
}
