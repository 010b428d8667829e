import { assert, assertEquals } from "@std/assert";
import { join } from "node:path";
import { allocatePorts } from "../../kits/base/ports.ts";
import { makeAuthority, withCertificates } from "../../kits/certificates/mod.ts";
import { giveToNodes, RUN_PGRAFT, startProcess, until } from "../../kits/nodes/mod.ts";

const HOST = "127.0.0.1";
const TOKEN = "a-token-of-some-length";
/** The usual number of connections in a scenario. */
const THOUSAND = 1000;
/** The number of connections that never read. Each fills its socket buffers, which takes much memory. */
const HUNDRED = 100;
/** One token may have 256 requests open, so a crowd has several. The puts have their own. */
const CROWD_TOKENS = 10;
/** Each scenario is repeated, so that leaks add up. */
const ROUNDS = 4;
const ASKS = 20;
/** The longest that a normal request may take under the load. */
const ANSWER_TIMEOUT_MS = 5000;
/** The limit on a node's resident memory, in any scenario. */
const RESIDENT_BYTES = 512 << 20;
/** The allowed growth in the last round, for garbage that is not yet collected. */
const ROUND_BYTES = 64 << 20;

interface Subject {
  readonly port: number;
  readonly scheme: "http" | "https";
  readonly pid: number;
  readonly client: Deno.HttpClient;
}

/** A group of connections that load the node until they are closed. */
interface Crowd {
  /** Returns how many of the connections the node has closed. */
  cutCount(): number;
  end(): Promise<void>;
}

async function withSubject(isTls: boolean, run: (subject: Subject) => Promise<void>): Promise<void> {
  await withCertificates(async (directory) => {
    const authority = await makeAuthority(directory);
    const own = await authority.issue("node");
    const tokenFile = join(directory, "token");
    await Deno.writeTextFile(tokenFile, TOKEN, { mode: 0o600 });
    await giveToNodes(tokenFile);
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
        ...isTls ? [`--api-tls-cert=${own.cert}`] : [],
        ...isTls ? [`--api-tls-key=${own.key}`] : [],
      ],
    });
    using client = Deno.createHttpClient({ caCerts: [await Deno.readTextFile(authority.ca)] });
    const scheme = isTls ? "https" : "http";
    const subject: Subject = { port, scheme, pid: node.pid, client };
    try {
      await until(() => put(subject, "ready").catch(() => null), { what: "the node takes puts" });
      await run(subject);
    } catch (error) {
      throw new Error(`It failed; the node wrote\n${node.output()}`, { cause: error });
    }
  });
}

async function send({ scheme, port, client }: Subject, method: string, path: string, body: unknown): Promise<Response> {
  return await fetch(`${scheme}://${HOST}:${port}${path}`, {
    client,
    method,
    headers: { authorization: `Bearer ${TOKEN}`, "content-type": "application/json" },
    body: JSON.stringify(body),
    signal: AbortSignal.timeout(ANSWER_TIMEOUT_MS),
  });
}

async function put(subject: Subject, value: string): Promise<true> {
  const response = await send(subject, "PUT", "/v1/kv/key", { value });
  await response.body?.cancel();
  assertEquals(response.status, 200);
  return true;
}

async function generateApiToken(subject: Subject, name: string): Promise<string> {
  const response = await send(subject, "POST", "/v1/tokens", { name, permission: "administer" });
  const text = await response.text();
  assert(response.ok, text);
  return JSON.parse(text).token;
}

async function residentBytes({ pid }: Subject): Promise<number> {
  const text = await Deno.readTextFile(`/proc/${pid}/status`);
  return Number(/VmRSS:\s+(\d+)/.exec(text)?.[1] ?? 0) * 1024;
}

/** Opens the connections of a scene. They take turns with the tokens. */
async function gather({ port }: Subject, { first, drip, reads, size }: Scene, tokens: string[]): Promise<Crowd> {
  const encoder = new TextEncoder();
  const conns: Deno.TcpConn[] = [];
  const reading: Promise<void>[] = [];
  let cuts = 0;
  for (let n = 0; n < size; n++) {
    const conn = await Deno.connect({ hostname: HOST, port });
    conns.push(conn);
    if (first !== "") await conn.write(encoder.encode(first.replace(TOKEN, tokens[n % tokens.length] ?? "")));
    if (reads) reading.push(readOut(conn).then(() => void (cuts += 1)));
  }
  const dripping = drip === "" ? undefined : setInterval(() => {
    for (const conn of conns) {
      void conn.write(encoder.encode(drip)).catch(() => {});
    }
  }, 1000);
  return {
    cutCount: () => cuts,
    end: async () => {
      clearInterval(dripping);
      for (const conn of conns) conn.close();
      await Promise.all(reading);
    },
  };
}

async function readOut(conn: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(4096);
  while (await conn.read(buffer).catch(() => null) !== null);
}

interface Scene {
  readonly what: string;
  readonly isTls: boolean;
  /** What each connection sends at once, and then every second. */
  readonly first: string;
  readonly drip: string;
  readonly reads: boolean;
  /** Whether the node must close the connections. */
  readonly areCut: boolean;
  readonly size: number;
  /** The value size of the concurrent puts. */
  readonly valueBytes: number;
}

const WATCH = `GET /v1/watch?from=1 HTTP/1.1\r\nhost: a\r\nauthorization: Bearer ${TOKEN}\r\n\r\n`;
/** The start of a TLS ClientHello that is never completed. */
const HALF_GREETING = "\x16\x03\x01\x02\x00\x01";

const SCENES: readonly Scene[] = [
  {
    what: "a thousand headers that come byte by byte",
    isTls: false,
    first: "GET /livez HTTP/1.1\r\nx: ",
    drip: "a",
    reads: true,
    areCut: true,
    size: THOUSAND,
    valueBytes: 16,
  },
  {
    what: "a thousand idle watchers",
    isTls: false,
    first: WATCH,
    drip: "",
    reads: true,
    areCut: false,
    size: THOUSAND,
    valueBytes: 16,
  },
  {
    what: "a hundred watchers that never read",
    isTls: false,
    first: WATCH,
    drip: "",
    reads: false,
    areCut: false,
    size: HUNDRED,
    valueBytes: 16_384,
  },
  {
    what: "a thousand half-open TLS connections",
    isTls: true,
    first: HALF_GREETING,
    drip: "",
    reads: true,
    areCut: true,
    size: THOUSAND,
    valueBytes: 16,
  },
];

for (const scene of SCENES) {
  Deno.test(`a node answers others and keeps its memory under ${scene.what}`, () =>
    withSubject(scene.isTls, async (subject) => {
      const tokens = await Array.fromAsync({ length: CROWD_TOKENS }, (_, n) => generateApiToken(subject, `crowd${n}`));
      const atFirst = await residentBytes(subject);
      const residents: number[] = [];
      for (let round = 0; round < ROUNDS; round++) {
        const { areCut, valueBytes, size } = scene;
        const crowd = await gather(subject, scene, tokens);
        try {
          for (let n = 0; n < ASKS; n++) {
            await put(subject, "x".repeat(valueBytes));
          }
          if (areCut) {
            await until(() => crowd.cutCount() === size || null, { what: "all of them are cut" });
          } else assertEquals(crowd.cutCount(), 0);
        } finally {
          await crowd.end();
        }
        await put(subject, "after");
        residents.push(await residentBytes(subject));
      }
      const [before = 0, last = 0] = residents.slice(-2);
      const shown = [atFirst, ...residents].map((bytes) => `${bytes >> 20} MB`);
      assert(last < before + ROUND_BYTES && last < RESIDENT_BYTES, `memory grew round by round: ${shown.join(", ")}`);
      await Deno.stderr.write(new TextEncoder().encode(`${scene.what}: ${shown.join(", ")}\n`));
    }));
}
