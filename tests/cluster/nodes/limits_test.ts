/**
 * Tests that slow and idle connections neither block a node's API nor make its memory grow. Each test opens a crowd of
 * raw TCP connections to a single node, while a normal client writes keys. A watcher is a connection that has asked
 * for the stream of those writes.
 *
 * `assertMemoryLevelsOff()` runs its function `ROUNDS` times, and limits the node's memory after the last.
 * `assertResponsive()` makes `PUTS_PER_ROUND` writes, each of which must succeed within `ANSWER_TIMEOUT_MS`.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { allocatePorts } from "../../kits/base/ports.ts";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { chownToNodeUser, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";

const HOST = "127.0.0.1";
/** The token of the normal client. */
const ADMIN_TOKEN = "a-token-of-some-length";
/** One token may have 256 requests open, so a crowd has several. */
const CROWD_TOKEN_COUNT = 10;
/** Each crowd is opened and closed this many times, so that leaks add up. */
const ROUNDS = 4;
const PUTS_PER_ROUND = 20;
const DRIP_INTERVAL_MS = 1000;
/** The longest that a normal request may take under the load. */
const ANSWER_TIMEOUT_MS = 5000;
/** The limit on a node's resident memory. */
const MAX_RESIDENT_BYTES = 512 << 20;
/** The allowed growth in the last round, for garbage that is not yet collected. */
const MAX_GROWTH_BYTES = 64 << 20;

/** The start of a TLS ClientHello that is never completed. */
const PARTIAL_CLIENT_HELLO = "\x16\x03\x01\x02\x00\x01";

interface TestNode {
  readonly port: number;
  readonly scheme: "http" | "https";
  readonly pid: number;
  readonly client: Deno.HttpClient;
  readonly crowdTokens: string[];
}

/** What the connections of a crowd do. */
interface CrowdOptions {
  readonly size: number;
  /** Returns what a connection sends immediately, given its API token. */
  readonly opening: (token: string) => string;
  /** What it then sends every second. By default, nothing. */
  readonly drip?: string;
  /** Whether it reads what the node sends. By default, it does. */
  readonly reads?: boolean;
}

/** Connections that load the node until they are disposed of. */
interface Crowd extends AsyncDisposable {
  /** Returns how many of the connections the node has closed. Only those that read can tell. */
  closedCount(): number;
}

Deno.test("a node sheds a thousand requests whose headers arrive byte by byte", () =>
  withNode("http", (node) =>
    assertMemoryLevelsOff(node, async () => {
      await using crowd = await openCrowd(node, { size: 1000, opening: () => "GET /livez HTTP/1.1\r\nx: ", drip: "a" });

      await assertResponsive(node);
      await untilClosedCount(crowd, 1000);
    })));

Deno.test("a node sustains a thousand idle watchers", () =>
  withNode("http", (node) =>
    assertMemoryLevelsOff(node, async () => {
      await using crowd = await openCrowd(node, { size: 1000, opening: watchRequest });

      await assertResponsive(node);
      assertEquals(crowd.closedCount(), 0);
    })));

Deno.test("a node sustains a hundred watchers that never read", () =>
  withNode("http", (node) =>
    assertMemoryLevelsOff(node, async () => {
      // This crowd is smaller, because large values fill its socket buffers, which takes much memory.
      await using _crowd = await openCrowd(node, { size: 100, opening: watchRequest, reads: false });

      await assertResponsive(node, { valueBytes: 16_384 });
    })));

Deno.test("a node sheds a thousand connections that never finish their TLS handshake", () =>
  withNode("https", (node) =>
    assertMemoryLevelsOff(node, async () => {
      await using crowd = await openCrowd(node, { size: 1000, opening: () => PARTIAL_CLIENT_HELLO });

      await assertResponsive(node);
      await untilClosedCount(crowd, 1000);
    })));

/** Runs a function with a single node that is ready for writes. */
function withNode(scheme: TestNode["scheme"], run: (node: TestNode) => Promise<void>): Promise<void> {
  return withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const { cert, key } = await authority.issue("node");
    const tokenFile = join(directory, "token");
    await Deno.writeTextFile(tokenFile, ADMIN_TOKEN, { mode: 0o600 });
    await chownToNodeUser(tokenFile);
    const [raftPort = 0, port = 0] = allocatePorts(2);

    await using process = startProcess({
      name: "node",
      command: Deno.execPath(),
      args: [
        ...RUN_PGRAFT,
        "serve",
        "--node-id=1",
        `--node-data-dir=${join(directory, "data")}`,
        `--cluster-members=1@${HOST}:${raftPort}`,
        `--raft-listen=${HOST}:${raftPort}`,
        // Listen beyond loopback, so that the limits apply.
        `--api-listen=0.0.0.0:${port}`,
        `--api-token-file=${tokenFile}`,
        "--postgresql-managed=false",
        "--raft-snapshot-distance=100",
        ...scheme === "https" ? [`--api-tls-cert=${cert}`, `--api-tls-key=${key}`] : [],
      ],
    });

    using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authority.ca)] });
    const node: TestNode = { port, scheme, pid: process.pid, client, crowdTokens: [] };
    try {
      await until(() => put(node, "ready"), { what: "the node accepts writes" });
      for (let n = 0; n < CROWD_TOKEN_COUNT; n++) node.crowdTokens.push(await createToken(node, `crowd${n}`));
      await run(node);
    } catch (error) {
      throw new Error(`It failed; the node wrote\n${process.output()}`, { cause: error });
    }
  });
}

/** Sends a request as the normal client, and rejects if the response is late. */
function send({ scheme, port, client }: TestNode, method: string, path: string, body: unknown): Promise<Response> {
  return fetch(`${scheme}://${HOST}:${port}${path}`, {
    client,
    method,
    headers: { authorization: `Bearer ${ADMIN_TOKEN}`, "content-type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS),
  });
}

async function put(node: TestNode, value: string): Promise<void> {
  const response = await send(node, "PUT", "/v1/kv/key", { value });
  await response.body?.cancel();
  assertEquals(response.status, 200);
}

async function createToken(node: TestNode, name: string): Promise<string> {
  const response = await send(node, "POST", "/v1/tokens", { name, permission: "administer" });
  const text = await response.text();
  assert(response.ok, text);
  return JSON.parse(text).token;
}

async function residentBytes({ pid }: TestNode): Promise<number> {
  const status = await Deno.readTextFile(`/proc/${pid}/status`);
  const kilobytes = present(/VmRSS:\s+(\d+)/.exec(status)?.[1], "the resident memory");
  return Number(kilobytes) * 1024;
}

async function readUntilClosed(connection: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(4096);
  while (await connection.read(buffer).catch(() => null) !== null);
}

async function openCrowd({ port, crowdTokens }: TestNode, options: CrowdOptions): Promise<Crowd> {
  const { size, opening, drip, reads = true } = options;
  const encoder = new TextEncoder();
  const connections: Deno.TcpConn[] = [];
  const readers: Promise<unknown>[] = [];
  let closedCount = 0;

  for (let n = 0; n < size; n++) {
    const connection = await Deno.connect({ hostname: HOST, port });
    connections.push(connection);
    const token = present(crowdTokens[n % crowdTokens.length], "a token");
    await connection.write(encoder.encode(opening(token)));
    if (reads) readers.push(readUntilClosed(connection).then(() => closedCount += 1));
  }

  const sendDrip = (): void => {
    // A write fails once the node has closed the connection.
    for (const connection of connections) connection.write(encoder.encode(drip)).catch(() => {});
  };
  const dripTimer = drip === undefined ? undefined : setInterval(sendDrip, DRIP_INTERVAL_MS);

  return {
    closedCount: () => closedCount,
    async [Symbol.asyncDispose](): Promise<void> {
      clearInterval(dripTimer);
      for (const connection of connections) connection.close();
      await Promise.all(readers);
    },
  };
}

function watchRequest(token: string): string {
  return `GET /v1/watch?from=1 HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${token}\r\n\r\n`;
}

/** Asserts that the node acknowledges each of a series of writes in time. */
async function assertResponsive(node: TestNode, { valueBytes = 16 } = {}): Promise<void> {
  for (let n = 0; n < PUTS_PER_ROUND; n++) await put(node, "x".repeat(valueBytes));
}

function untilClosedCount(crowd: Crowd, count: number): Promise<void> {
  return until(() => assertEquals(crowd.closedCount(), count), { what: `the node has closed ${count} connections` });
}

/** Repeats a round, and asserts that the node's memory has leveled off by the last one. Prints the measurements. */
async function assertMemoryLevelsOff(node: TestNode, runRound: () => Promise<void>): Promise<void> {
  const sizes = [await residentBytes(node)];
  for (let round = 0; round < ROUNDS; round++) {
    await runRound();
    await put(node, "after");
    sizes.push(await residentBytes(node));
  }

  const [secondToLast = 0, last = 0] = sizes.slice(-2);
  const report = `Resident memory by round: ${sizes.map((bytes) => `${bytes >> 20} MB`).join(", ")}\n`;
  assert(last < secondToLast + MAX_GROWTH_BYTES, report);
  assert(last < MAX_RESIDENT_BYTES, report);
  await Deno.stderr.write(new TextEncoder().encode(report));
}
