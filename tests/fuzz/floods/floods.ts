import { frontendMessage, startup } from "../../kits/postgres/mod.ts";

/** The addresses under a flood. */
export interface FloodTarget {
  /** A router's read-write port. */
  readonly router: Deno.ConnectOptions;
  /** The Raft leader's API. */
  readonly api: Deno.ConnectOptions;
  /** The Raft leader's peer port. */
  readonly peers: Deno.ConnectOptions;
  /** The certificate of the API's authority, PEM. */
  readonly ca: string;
}

/** A kind of connection that a hostile client repeats from a single address. */
export interface Flood {
  /** The name shown in test output. */
  readonly name: string;
  /** The maximum number of concurrent connections. */
  readonly atOnce: number;
  /** New connections per second. */
  readonly perSecond: number;
  /** Runs one connection until it finishes or the end of the flood closes it. */
  play(target: FloodTarget, connect: Connect): Promise<void>;
}

/** Opens a connection that is closed when the flood ends. With `caCerts` it uses TLS. */
export type Connect = (place: Deno.ConnectTlsOptions) => Promise<Deno.Conn>;

/** The role that requires a password. */
export const UNAUTHENTICATED = "unauthenticated";
/** The role that reads slowly. */
export const READER = "reader";

const HELD = new Uint8Array(4096);
const HEADER_BOMB = headerBomb();

/** 200 HTTP/2 requests in 9 KB. Each has 15 KB of headers, by referring four times to one that the first has sent. */
function headerBomb(): Uint8Array {
  const ascii = (text: string): Uint8Array => new TextEncoder().encode(text);
  const frame = (
    type: number,
    flags: number,
    stream: number,
    content: number[],
  ): number[] => [0, content.length >> 8, content.length, type, flags, 0, 0, stream >> 8, stream, ...content];
  const post = [0x83, 0x86, 0x84, 1, 9, ...ascii("127.0.0.1")];
  // The header x with 3800 bytes, which goes into the dynamic table.
  const large = [0x40, 1, ...ascii("x"), 0x7f, 0xd9, 0x1c, ...ascii("a".repeat(3800))];
  const requests = Array.from(
    { length: 200 },
    (_, at) => frame(1, 4, 2 * at + 1, [...post, ...at === 0 ? large : Array(4).fill(0xbe)]),
  );
  return Uint8Array.of(...ascii("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), ...frame(4, 0, 0, []), ...requests.flat());
}

/** The floods that a healthy cluster must survive. */
export const FLOODS: readonly Flood[] = [
  {
    name: "connections without a word",
    atOnce: 5000,
    perSecond: 2000,
    play: async ({ router }, connect) => {
      const conn = await connect(router);
      await conn.read(HELD);
    },
  },
  {
    name: "cancel requests",
    atOnce: 1000,
    perSecond: 2000,
    play: async ({ router }, connect) => {
      const conn = await connect(router);
      const packet = crypto.getRandomValues(new Uint8Array(16));
      packet.set([0, 0, 0, 16, 4, 210, 22, 46]);
      await conn.write(packet);
      await conn.read(HELD);
    },
  },
  {
    name: "logins without a password",
    atOnce: 1000,
    perSecond: 500,
    play: async ({ router }, connect) => {
      const conn = await connect(router);
      await conn.write(startup(UNAUTHENTICATED, "postgres"));
      while (await conn.read(HELD) !== null) { /* It never answers. */ }
    },
  },
  {
    name: "slow readers",
    atOnce: 1000,
    perSecond: 500,
    play: async ({ router }, connect) => {
      const conn = await connect(router);
      await conn.write(startup(READER, "postgres"));
      if (await conn.read(HELD) === null) return;
      // In the select list, the series is generated lazily. In FROM it would be materialized first, which costs CPU.
      const sql = "select repeat('x', 1000), generate_series(1, 1000000)";
      await conn.write(frontendMessage("Q", `${sql}\0`));
      while (await conn.read(HELD.subarray(0, 16)) !== null) await pause(1000);
    },
  },
  {
    name: "measurements",
    atOnce: 1000,
    perSecond: 500,
    play: async ({ api, ca }, connect) => {
      const conn = await connect({ ...api, caCerts: [ca] });
      const request = "GET /metrics HTTP/1.1\r\nhost: a\r\n\r\n";
      await conn.write(new TextEncoder().encode(request));
      await conn.read(HELD);
    },
  },
  {
    name: "requests for the page that are never read",
    atOnce: 3000,
    perSecond: 400,
    play: async ({ api, ca }, connect) => {
      const conn = await connect({ ...api, caCerts: [ca] });
      await conn.write(new TextEncoder().encode("GET /ui/page.js HTTP/1.1\r\nhost: a\r\n\r\n".repeat(4)));
      while (await conn.read(HELD.subarray(0, 16)) !== null) await pause(1000);
    },
  },
  {
    name: "HTTP/2 streams with large headers (peers)",
    atOnce: 200,
    perSecond: 400,
    play: async ({ peers }, connect) => {
      const conn = await connect(peers);
      await conn.write(HEADER_BOMB);
      while (await conn.read(HELD) !== null) { /* It sends no body. */ }
    },
  },
  ...(["api", "peers"] as const).map((port): Flood => ({
    name: `unfinished handshakes (${port})`,
    atOnce: 5000,
    perSecond: 2000,
    play: async (target, connect) => {
      const conn = await connect(target[port]);
      // The start of a TLS record of 16 KB.
      await conn.write(Uint8Array.of(0x16, 3, 1, 0x40, 0, ...new Uint8Array(8000)));
      await conn.read(HELD);
    },
  })),
];

/** The duration and intensity of a flood. */
export interface FloodSize {
  readonly seconds: number;
  /** Scales the rate and the concurrency. 1 is full intensity. */
  readonly share: number;
}

/**
 * Runs a flood from this thread and returns the number of connection attempts.
 *
 * @param flood The kind of flood.
 * @param target The addresses to connect to.
 * @param size The duration and intensity.
 */
export async function playFlood(flood: Flood, target: FloodTarget, { seconds, share }: FloodSize): Promise<number> {
  const open = new Set<Deno.Conn>();
  const running = new Set<Promise<void>>();
  let isOver = false;
  const connect: Connect = async (place) => {
    const conn = await (place.caCerts ? Deno.connectTls(place) : Deno.connect(place));
    open.add(conn);
    if (isOver) close(open, conn);
    return conn;
  };
  const beganMs = performance.now();
  let begun = 0;
  for (;;) {
    const passedMs = performance.now() - beganMs;
    if (passedMs >= 1000 * seconds) break;
    const due = share * flood.perSecond * passedMs / 1000;
    while (begun < due && running.size < share * flood.atOnce) {
      begun += 1;
      const own = new Set<Deno.Conn>();
      const one = flood.play(target, async (place) => {
        const conn = await connect(place);
        own.add(conn);
        return conn;
      }).catch(() => {}).finally(() => {
        for (const conn of own) close(open, conn);
        running.delete(one);
      });
      running.add(one);
    }
    await pause(5);
  }
  isOver = true;
  for (const conn of [...open]) close(open, conn);
  await Promise.all(running);
  return begun;
}

function close(open: Set<Deno.Conn>, conn: Deno.Conn): void {
  if (open.delete(conn)) conn.close();
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}
