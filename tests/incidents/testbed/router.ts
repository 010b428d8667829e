/**
 * The routers of a testbed, as clients and load balancers see them.
 *
 * @module
 */
import { createDirectClient } from "../../../raft/transport/mod.ts";
import { TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { NODE_POSTGRES, type NodePostgresClient } from "../../kits/postgres/session_kit.ts";
import { type Host, PORTS } from "./host.ts";

const HEALTH_PORT = 7434;
/** The distance between the ports of two standalone routers on one host. */
const PORT_STEP = 10;
const PROBE_TIMEOUT_MS = 2000;
const LOGIN_TIMEOUT_MS = 5000;

/** A node's router, or a standalone one. */
export interface Router {
  readonly name: string;
  readonly host: Host;
  readonly ports: { readonly readWrite: number; readonly readOnly: number };
  /** Whether its readiness probe passes. One that does not respond has failed. */
  isReady(): Promise<boolean>;
}

export interface LoginOptions {
  /** The default is the read-write port. */
  readonly port?: number;
  readonly user?: string;
  readonly password?: string;
  readonly database?: string;
  /** Whether the client requires TLS, as it does by default. */
  readonly usesTls?: boolean;
}

export function routerOf(node: Host): Router {
  const isReady = (): Promise<boolean> => node.get("/readyz/router").then(() => true, () => false);
  return { name: node.name, host: node, ports: PORTS, isReady };
}

/**
 * Starts a standalone router, which first hears from `node` and so follows it. It has the service's options, but also
 * listens for the clients of this process.
 *
 * @param others The standalone routers that already run. The first is named `web` like its token, and the next `web2`.
 */
export async function spawnRouter(host: Host, node: Host, others: readonly Router[]): Promise<Router> {
  const name = others.length === 0 ? "web" : `web${others.length + 1}`;
  const offset = PORT_STEP * others.filter((router) => router.host === host).length;
  const ports = { readWrite: PORTS.readWrite + offset, readOnly: PORTS.readOnly + offset };
  const healthPort = HEALTH_PORT + offset;

  const token = await node.sh(`pgraft ctl token create ${name} --permission route`);
  await Deno.writeTextFile(host.path(`/etc/${name}.token`), token, { mode: 0o600 });
  await Deno.copyFile(node.path("/etc/pgraft/ca.crt"), host.path("/etc/router.crt"));
  await host.spawn([
    `pgraft router --api https://${node.address}:${PORTS.api} --encrypt-loopback`,
    `--token-file /etc/${name}.token --ca-file /etc/router.crt`,
    `--read-write 0.0.0.0:${ports.readWrite} --read-only 0.0.0.0:${ports.readOnly} --health 0.0.0.0:${healthPort}`,
  ].join(" "));

  const isReady = (): Promise<boolean> => probe(`http://${host.address}:${healthPort}/readyz`).catch(() => false);
  return { name, host, ports, isReady };
}

async function probe(url: string): Promise<boolean> {
  using client = createDirectClient({});
  const response = await fetch(url, { client, signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) });
  await response.body?.cancel();
  return response.ok;
}

/**
 * Runs a statement in a new session of node-postgres, and returns the first value of its result. The login and the
 * statement each have a timeout, after which the connection is closed without a cancel request.
 */
export async function queryThrough(router: Router, sql: string, options: LoginOptions = {}): Promise<string> {
  const { usesTls = true, ...login } = options;
  const client: NodePostgresClient = new NODE_POSTGRES.Client({
    host: router.host.address,
    port: router.ports.readWrite,
    user: "app",
    password: TEST_PASSWORD,
    database: "postgres",
    // A standalone router generates its own certificate.
    ssl: usesTls && { rejectUnauthorized: false },
    connectionTimeoutMillis: LOGIN_TIMEOUT_MS,
    query_timeout: LOGIN_TIMEOUT_MS,
    ...login,
  });
  // The pending call is rejected with the same error.
  client.on("error", () => {});
  try {
    await client.connect();
    const { rows: [row = {}] } = await client.query(sql);
    await client.end();
    return String(Object.values(row)[0]);
  } finally {
    client.connection.stream.destroy();
  }
}
