import { join } from "node:path";
import { allocatePorts } from "../../kits/base/ports.ts";
import { type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";

/** An endpoint through which clients reach the primary. */
export interface ProxyEndpoint extends AsyncDisposable {
  /** The name in the results. */
  readonly name: string;
  /** The port on loopback. */
  readonly port: number;
  /** The process whose CPU time counts; null for none. */
  readonly pid: number | null;
}

const HOST = "127.0.0.1";
const MAX_CLIENTS = 1000;

/** An optional proxy program, with its configuration and arguments. */
interface Program {
  readonly name: string;
  readonly command: string;
  readonly configure: (port: number, server: number) => string;
  readonly words: (file: string) => readonly string[];
}

const PROGRAMS: readonly Program[] = [
  {
    name: "haproxy",
    command: "haproxy",
    configure: (port, server) =>
      `global
  maxconn ${MAX_CLIENTS}
defaults
  mode tcp
  timeout connect 5s
  timeout client 1h
  timeout server 1h
listen pg
  bind ${HOST}:${port}
  server primary ${HOST}:${server}
`,
    words: (file) => ["-f", file, "-db"],
  },
  {
    name: "pgbouncer",
    command: "pgbouncer",
    configure: (port, server) =>
      `[databases]
* = host=${HOST} port=${server} user=postgres
[pgbouncer]
listen_addr = ${HOST}
listen_port = ${port}
unix_socket_dir =
auth_type = any
pool_mode = session
max_client_conn = ${MAX_CLIENTS}
default_pool_size = ${MAX_CLIENTS}
server_tls_sslmode = disable
`,
    words: (file) => [...Deno.uid() === 0 ? ["-u", "nobody"] : [], "-q", file],
  },
];

/**
 * Starts HAProxy and PgBouncer in front of a server. Skips a program that is not on PATH.
 *
 * @param server The server's port on loopback.
 * @param directory The directory for configuration files. The caller removes it.
 * @returns The running proxies.
 */
export async function startProxies(server: number, directory: string): Promise<ProxyEndpoint[]> {
  await Deno.chmod(directory, 0o755);
  const ways: ProxyEndpoint[] = [];
  for (const program of PROGRAMS) {
    const way = await startProxy(program, server, directory);
    if (way !== null) ways.push(way);
  }
  return ways;
}

async function startProxy(
  { name, command, configure, words }: Program,
  server: number,
  directory: string,
): Promise<ProxyEndpoint | null> {
  const [port = 0] = allocatePorts(1);
  const file = join(directory, `${name}.conf`);
  await Deno.writeTextFile(file, configure(port, server));
  let process: ManagedProcess;
  try {
    process = startProcess({ name, command, args: words(file) });
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
  await until(async () => {
    (await Deno.connect({ hostname: HOST, port })).close();
    return true;
  }, { what: `${name} listens`, vain: () => process.status() ? new Error(process.output()) : null });
  return { name, port, pid: process.pid, [Symbol.asyncDispose]: () => process[Symbol.asyncDispose]() };
}
