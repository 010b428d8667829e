import type { RouterJson } from "../../../server/router/schemas.ts";
import { until } from "../nodes/mod.ts";
import { findProgram, runTool } from "../programs.ts";
import { authorityFileOf } from "./cluster.ts";
import type { PgNode } from "./node.ts";
import { connectPostgres, TEST_PASSWORD, type WireAddress, WireError } from "./wire.ts";

const HOST = "127.0.0.1";

/** Returns the read-write address of a node's router. */
export function writersOf({ router }: PgNode): WireAddress {
  return { host: HOST, port: router.readWrite };
}

/** Returns the read-only address of a node's router. */
export function readersOf({ router }: PgNode): WireAddress {
  return { host: HOST, port: router.readOnly };
}

/** Reads the status of a node's router. */
export function routerOf({ agent }: PgNode): Promise<RouterJson> {
  return agent.client.read("/v1/router");
}

/** Waits until the status of a node's router meets a condition. */
export async function untilRouter(node: PgNode, what: string, holds: (view: RouterJson) => boolean): Promise<void> {
  await until(async () => holds(await routerOf(node)) || null, { what });
}

/** Returns the port of the server that a new session is routed to, and whether that server is a standby. */
export async function routedTo(address: WireAddress): Promise<{ port: number; isStandby: boolean }> {
  using connection = await connectPostgres({ address, timeoutMs: 15_000 });
  const { rows } = await connection.query("select inet_server_port(), pg_is_in_recovery()");
  const [port, isStandby] = rows[0] ?? [];
  return { port: Number(port), isStandby: isStandby === "t" };
}

/** The server that one probe was routed to. */
export interface RoutingSample {
  readonly port: number;
  readonly isStandby: boolean;
  /** The probe's start time. */
  readonly beganMs: number;
  /** The time to connect and get a response. */
  readonly tookMs: number;
}

/** Clients that repeatedly check which server writers are routed to. */
export interface RoutingProbes extends AsyncDisposable {
  /** Returns the samples so far. */
  sightings(): readonly RoutingSample[];
  /** Returns the number of failed probes. Every failover causes some. */
  broken(): number;
  /** Waits until `count` probes started after this call have succeeded. */
  untilRouted(count: number): Promise<void>;
}

/** Starts `size` probing clients, spread over the given routers. */
export function startRoutingProbes(places: readonly WireAddress[], size: number): RoutingProbes {
  const sightings: RoutingSample[] = [];
  const stopping = new AbortController();
  let broken = 0;
  const run = async (address: WireAddress): Promise<void> => {
    while (!stopping.signal.aborted) {
      const beganMs = performance.now();
      try {
        const { port, isStandby } = await routedTo(address);
        const tookMs = performance.now() - beganMs;
        sightings.push({ port, isStandby, beganMs, tookMs });
      } catch (error) {
        const isLoss = error instanceof WireError || error instanceof Deno.errors.ConnectionRefused ||
          error instanceof Deno.errors.ConnectionReset;
        if (!isLoss) throw error;
        broken += 1;
      }
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
  };
  const running = Array.from({ length: size }, (_, at) => {
    const address = places[at % places.length];
    if (!address) throw new Error("There is no place");
    return run(address);
  });
  return {
    sightings: () => sightings,
    broken: () => broken,
    untilRouted: async (count) => {
      const sinceMs = performance.now();
      const led = (): number => sightings.filter(({ beganMs }) => beganMs > sinceMs).length;
      await until(() => led() >= count || null, { what: `${count} clients are led`, timeoutMs: 60_000 });
    },
    [Symbol.asyncDispose]: async () => {
      stopping.abort();
      await Promise.all(running);
    },
  };
}

/** Runs a PostgreSQL client program and returns its stdout. */
export function runClient(
  program: string,
  words: readonly string[],
  env: Record<string, string> = {},
): Promise<string> {
  return runTool([findProgram(program), ...words], { env: { PGPASSWORD: TEST_PASSWORD, ...env } });
}

/** Connects to a node's read-write port as `sslnegotiation=direct` does. */
export async function connectByDirectTls({ router, agent }: PgNode): Promise<Deno.TlsConn> {
  return await Deno.connectTls({
    hostname: "127.0.0.1",
    port: router.readWrite,
    caCerts: [await Deno.readTextFile(authorityFileOf(agent))],
    alpnProtocols: ["postgresql"],
  });
}
