/**
 * Tests that slow and idle connections neither block a node's API nor make its memory grow. Each scenario opens a
 * crowd of raw TCP connections to a single node, while a normal client writes keys.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { allocatePorts } from "../../kits/base/ports.ts";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { chownToNodeUser, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";

const HOST = "127.0.0.1";
const TOKEN = "a-token-of-some-length";
/** The usual number of connections in a scenario. */
const CROWD_SIZE = 1000;
/** The number of connections that never read. Each fills its socket buffers, which takes much memory. */
const NON_READING_CROWD_SIZE = 100;
/** One token may have 256 requests open, so a crowd has several. The puts have their own. */
const CROWD_TOKENS = 10;
/** Each scenario is repeated, so that leaks add up. */
const ROUNDS = 4;
const PUTS_PER_ROUND = 20;
/** The longest that a normal request may take under the load. */
const ANSWER_TIMEOUT_MS = 5000;
/** The limit on a node's resident memory, in any scenario. */
const MAX_RESIDENT_BYTES = 512 << 20;
/** The allowed growth in the last round, for garbage that is not yet collected. */
const MAX_GROWTH_BYTES = 64 << 20;

interface TestNode {
  readonly port: number;
  readonly scheme: "http" | "https";
  readonly pid: number;
  readonly client: Deno.HttpClient;
}

/** A group of connections that load the node until they are closed. */
interface Crowd {
  /** Returns how many of the connections the node has closed. */
  closedCount(): number;
  end(): Promise<void>;
}

async function withTestNode(isTls: boolean, run: (testNode: TestNode) => Promise<void>): Promise<void> {
  await withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const certificate = await authority.issue("node");
    const tokenFile = join(directory, "token");
    await Deno.writeTextFile(tokenFile, TOKEN, { mode: 0o600 });
    await chownToNodeUser(tokenFile);
    const [raft = 0, port = 0] = allocatePorts(2);

    await using node = startProcess({
      name: "node",
      command: Deno.execPath(),
      args: [
        ...[...RUN_PGRAFT, "serve", "--node-id=1"],
        `--node-data-dir=${join(directory, "data")}`,
        `--cluster-members=1@${HOST}:${raft}`,
        `--raft-listen=${HOST}:${raft}`,
        // Listen beyond loopback, so that the limits apply.
        ...[`--api-listen=0.0.0.0:${port}`, `--api-token-file=${tokenFile}`],
        ...["--postgresql-managed=false", "--raft-snapshot-distance=100"],
        ...isTls ? [`--api-tls-cert=${certificate.cert}`] : [],
        ...isTls ? [`--api-tls-key=${certificate.key}`] : [],
      ],
    });

    using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authority.ca)] });
    const scheme = isTls ? "https" : "http";
    const testNode: TestNode = { port, scheme, pid: node.pid, client };
    try {
      await until(() => put(testNode, "ready").catch(() => null), { what: "the node accepts writes" });
      await run(testNode);
    } catch (error) {
      throw new Error(`It failed; the node wrote\n${node.output()}`, { cause: error });
    }
  });
}

async function send(
  { scheme, port, client }: TestNode,
  method: string,
  path: string,
  body: unknown,
): Promise<Response> {
  return await fetch(`${scheme}://${HOST}:${port}${path}`, {
    client,
    method,
    headers: { authorization: `Bearer ${TOKEN}`, "content-type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS),
  });
}

async function put(testNode: TestNode, value: string): Promise<true> {
  const response = await send(testNode, "PUT", "/v1/kv/key", { value });
  await response.body?.cancel();
  assertEquals(response.status, 200);
  return true;
}

async function generateApiToken(testNode: TestNode, name: string): Promise<string> {
  const response = await send(testNode, "POST", "/v1/tokens", { name, permission: "administer" });
  const text = await response.text();
  assert(response.ok, text);
  return JSON.parse(text).token;
}

async function residentBytes({ pid }: TestNode): Promise<number> {
  const text = await Deno.readTextFile(`/proc/${pid}/status`);
  return Number(/VmRSS:\s+(\d+)/.exec(text)?.[1] ?? 0) * 1024;
}

/** Opens the connections of a scenario, and spreads them over the tokens. */
async function openCrowd({ port }: TestNode, { first, drip, reads, size }: Scenario, tokens: string[]): Promise<Crowd> {
  const encoder = new TextEncoder();
  const conns: Deno.TcpConn[] = [];
  const reading: Promise<void>[] = [];
  let closed = 0;
  for (let n = 0; n < size; n++) {
    const conn = await Deno.connect({ hostname: HOST, port });
    conns.push(conn);
    if (first !== "") await conn.write(encoder.encode(first.replace(TOKEN, tokens[n % tokens.length] ?? "")));
    if (reads) reading.push(readUntilClosed(conn).then(() => void (closed += 1)));
  }
  const dripping = drip === "" ? undefined : setInterval(() => {
    for (const conn of conns) {
      void conn.write(encoder.encode(drip)).catch(() => {});
    }
  }, 1000);
  return {
    closedCount: () => closed,
    end: async () => {
      clearInterval(dripping);
      for (const conn of conns) conn.close();
      await Promise.all(reading);
    },
  };
}

async function readUntilClosed(conn: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(4096);
  while (await conn.read(buffer).catch(() => null) !== null);
}

interface Scenario {
  readonly what: string;
  readonly isTls: boolean;
  /** What each connection sends immediately. */
  readonly first: string;
  /** What it then sends every second. */
  readonly drip: string;
  readonly reads: boolean;
  /** Whether the node must close the connections. */
  readonly mustBeClosed: boolean;
  readonly size: number;
  /** The value size of the concurrent puts. */
  readonly valueBytes: number;
}

const WATCH = `GET /v1/watch?from=1 HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${TOKEN}\r\n\r\n`;
/** The start of a TLS ClientHello that is never completed. */
const PARTIAL_CLIENT_HELLO = "\x16\x03\x01\x02\x00\x01";

const SCENARIOS: readonly Scenario[] = [
  {
    what: "a thousand request headers that arrive byte by byte",
    isTls: false,
    first: "GET /livez HTTP/1.1\r\nx: ",
    drip: "a",
    reads: true,
    mustBeClosed: true,
    size: CROWD_SIZE,
    valueBytes: 16,
  },
  {
    what: "a thousand idle watchers",
    isTls: false,
    first: WATCH,
    drip: "",
    reads: true,
    mustBeClosed: false,
    size: CROWD_SIZE,
    valueBytes: 16,
  },
  {
    what: "a hundred watchers that never read",
    isTls: false,
    first: WATCH,
    drip: "",
    reads: false,
    mustBeClosed: false,
    size: NON_READING_CROWD_SIZE,
    valueBytes: 16_384,
  },
  {
    what: "a thousand half-open TLS connections",
    isTls: true,
    first: PARTIAL_CLIENT_HELLO,
    drip: "",
    reads: true,
    mustBeClosed: true,
    size: CROWD_SIZE,
    valueBytes: 16,
  },
];

for (const scenario of SCENARIOS) {
  Deno.test(`a node stays responsive with bounded memory under ${scenario.what}`, () =>
    withTestNode(scenario.isTls, async (testNode) => {
      const tokens = await Array.fromAsync({ length: CROWD_TOKENS }, (_, n) => generateApiToken(testNode, `crowd${n}`));
      const initialBytes = await residentBytes(testNode);
      const bytesAfterRound: number[] = [];

      for (let round = 0; round < ROUNDS; round++) {
        const { mustBeClosed, valueBytes, size } = scenario;
        const crowd = await openCrowd(testNode, scenario, tokens);
        try {
          for (let n = 0; n < PUTS_PER_ROUND; n++) {
            await put(testNode, "x".repeat(valueBytes));
          }
          if (mustBeClosed) {
            await until(() => crowd.closedCount() === size || null, { what: "the node has closed all connections" });
          } else assertEquals(crowd.closedCount(), 0);
        } finally {
          await crowd.end();
        }

        await put(testNode, "after");
        bytesAfterRound.push(await residentBytes(testNode));
      }

      const [before = 0, last = 0] = bytesAfterRound.slice(-2);
      const sizes = [initialBytes, ...bytesAfterRound].map((bytes) => `${bytes >> 20} MB`);
      assert(
        last < before + MAX_GROWTH_BYTES && last < MAX_RESIDENT_BYTES,
        `memory grew round by round: ${sizes.join(", ")}`,
      );
      await Deno.stderr.write(new TextEncoder().encode(`${scenario.what}: ${sizes.join(", ")}\n`));
    }));
}
