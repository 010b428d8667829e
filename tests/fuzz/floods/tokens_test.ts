/**
 * A client with a valid token floods the primary's HTTP API, and never reads the responses. The node's memory must stay
 * bounded, and other clients must still be served. Each flood has its own cluster, whose key-value store holds the key
 * `small` and the large keys `large0` to `large7`.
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
import { withPgCluster } from "../../kits/postgres/mod.ts";

const MB = 1024 ** 2;
/** A node that buffered one large value for each connection would grow by 1500 × 0.9 MB, far beyond this. */
const MAX_GROWTH_BYTES = 150 * MB;
/** At this growth a flood ends early, before a leak exhausts the machine. */
const ABORT_GROWTH_BYTES = 3 * MAX_GROWTH_BYTES;

const ROUNDS = 20;
const ROUND_MS = 250;
const CONNECTIONS = 1500;
/** All connections are open after half of the rounds. */
const NEW_CONNECTIONS_PER_ROUND = CONNECTIONS / (ROUNDS / 2);
const PIPELINED_REQUESTS = 3;

const LARGE_KEYS = 8;
const LARGE_VALUE = "x".repeat(900_000);
/** A log index or revision that the cluster never reaches. */
const FAR_FUTURE = 1_000_000;

interface Flood {
  readonly name: string;
  /** The permission of the client's token. Only `keys` gives access to the key-value store. */
  readonly permission: "read" | "keys";
  readonly request: string;
  readonly body?: string;
  /** Runs once in each round. */
  readonly meanwhile?: (node: ClusterNode) => Promise<void>;
}

const FLOODS: readonly Flood[] = [
  { name: "requests that wait", permission: "read", request: `GET /v1/log/wait?index=${FAR_FUTURE}&timeout_ms=60000` },
  { name: "event streams", permission: "read", request: "GET /v1/events" },
  { name: "lists of large values", permission: "keys", request: "GET /v1/kv?prefix=large" },
  {
    name: "watches of a large value that keeps changing",
    permission: "keys",
    request: "GET /v1/watch?prefix=large",
    meanwhile: (node) => putKey(node, "large0", LARGE_VALUE),
  },
  {
    name: "conflicts that return a large value",
    permission: "keys",
    request: "PUT /v1/kv/large0",
    body: JSON.stringify({ value: "", if_revision: FAR_FUTURE }),
  },
  { name: "requests for a file of the web UI", permission: "keys", request: "GET /ui/page.js" },
  {
    name: "large bodies that the token may not write",
    permission: "read",
    request: "PUT /v1/kv/large0",
    body: JSON.stringify({ value: LARGE_VALUE }),
  },
  {
    name: "large bodies that conflict",
    permission: "keys",
    request: "PUT /v1/kv/large0",
    body: JSON.stringify({ value: LARGE_VALUE, if_revision: FAR_FUTURE }),
  },
];

/** Opens connections that pipeline the flood's request, and never read. Disposal closes them. */
class HostileClient implements Disposable {
  readonly #sockets: Socket[] = [];
  readonly #request: Uint8Array;

  constructor(readonly server: { host: string; port: number; ca: string }, token: string, flood: Flood) {
    const { request, body = "" } = flood;
    this.#request = new TextEncoder().encode(
      `${request} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${token}\r\ncontent-length: ${body.length}\r\n\r\n${body}`,
    );
  }

  addConnections(): void {
    const total = Math.min(this.#sockets.length + NEW_CONNECTIONS_PER_ROUND, CONNECTIONS);
    while (this.#sockets.length < total) {
      const socket = connect({ ...this.server }, () => {
        for (let sent = 0; sent < PIPELINED_REQUESTS; sent++) socket.write(this.#request);
      });
      // The node may close a hostile connection.
      socket.on("error", () => {});
      this.#sockets.push(socket);
    }
  }

  [Symbol.dispose](): void {
    for (const socket of this.#sockets) socket.destroy();
  }
}

for (const flood of FLOODS) {
  Deno.test(`a flood of ${flood.name}`, async (t) => {
    // `areServices` gives each node its own session, as systemd does.
    await withPgCluster({ areServices: true }, async (cluster) => {
      const { primary, epoch } = await cluster.settled();
      await fillStore(primary.agent);

      const { growthBytes, failedRequests } = await runFlood(primary.agent, flood);

      await t.step("fails no request of another client", () => {
        assertEquals(failedRequests, []);
      });

      await t.step(`takes less than ${MAX_GROWTH_BYTES / MB} MB of memory`, () => {
        assert(growthBytes < MAX_GROWTH_BYTES, `The node grew by ${growthBytes} bytes`);
      });

      await t.step("causes no failover, which would begin a new epoch", async () => {
        const settled = await cluster.settled();

        assertEquals(settled.epoch, epoch);
      });
    });
  });
}

async function putKey(node: ClusterNode, key: string, value: string): Promise<void> {
  okValue(await node.client.request("PUT", `/v1/kv/${key}`, { value }));
}

async function fillStore(node: ClusterNode): Promise<void> {
  await putKey(node, "small", "1");
  for (let index = 0; index < LARGE_KEYS; index++) await putKey(node, `large${index}`, LARGE_VALUE);
}

async function createToken(node: ClusterNode, name: string, permission: string): Promise<string> {
  const created = okValue(await node.client.request("POST", "/v1/tokens", { name, permission })) as { token: string };
  return created.token;
}

async function residentBytes(node: ClusterNode): Promise<number> {
  const [usage] = await readUsage([node.process().pid]);
  return present(usage, "the node's usage").residentBytes;
}

/** Floods a node, while a bystander with a token of the same permission makes ordinary requests in each round. */
async function runFlood(node: ClusterNode, flood: Flood): Promise<{ growthBytes: number; failedRequests: string[] }> {
  const hostileToken = await createToken(node, "hostile", flood.permission);
  const bystanderToken = await createToken(node, "bystander", flood.permission);
  const ca = await Deno.readTextFile(join(dirname(node.configFile), "ca.crt"));
  const { host, port } = present(parseHostPort(node.api), "the API's address");
  using bystander = new NodeClient({ api: node.api, ca, token: bystanderToken });
  using hostile = new HostileClient({ host, port, ca }, hostileToken, flood);

  const bytesBefore = await residentBytes(node);
  const failedRequests: string[] = [];
  let growthBytes = 0;
  for (let round = 0; round < ROUNDS && growthBytes < ABORT_GROWTH_BYTES; round++) {
    hostile.addConnections();
    await flood.meanwhile?.(node);
    await pause(systemClock(), ROUND_MS);

    for (const path of ["/primary", "/livez", "/v1/kv/small"]) {
      const { status } = await bystander.request("GET", path);
      if (status !== 200) failedRequests.push(`${path}: ${status}`);
    }
    growthBytes = Math.max(growthBytes, await residentBytes(node) - bytesBefore);
  }

  print(`${flood.name}: ${Math.round(growthBytes / MB)} MB more`);
  return { growthBytes, failedRequests };
}
