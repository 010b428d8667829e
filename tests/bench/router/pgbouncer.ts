import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { type ManagedProcess, startProcess, until } from "../../kits/nodes/mod.ts";
import { type PgNode, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import { tryTool } from "../../kits/programs.ts";

/**
 * Starts PgBouncer in front of a node's PostgreSQL, configured like the router: session mode, SCRAM, and TLS with the
 * node's certificate on both sides. Returns null if it is not on PATH.
 *
 * It keeps its backends between runs. It would open new ones only at a client's first query, which pgbench times.
 *
 * @param directory The directory for its configuration. The caller removes it.
 */
export async function startPgBouncer(node: PgNode, port: number, directory: string): Promise<ManagedProcess | null> {
  const show = async (name: string): Promise<string> => `${(await node.query(`show ${name}`)).rows[0]?.[0]}`;
  const file = join(directory, "pgbouncer.ini");
  const users = join(directory, "userlist.txt");
  await Deno.writeTextFile(users, `"postgres" "${TEST_PASSWORD}"\n`);
  await Deno.writeTextFile(
    file,
    `[databases]
* = host=127.0.0.1 port=${node.port}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = ${port}
unix_socket_dir =
auth_type = scram-sha-256
auth_file = ${users}
pool_mode = session
max_client_conn = ${await show("max_connections")}
default_pool_size = ${await show("max_connections")}
log_connections = 0
log_disconnections = 0
client_tls_sslmode = require
client_tls_cert_file = ${await show("ssl_cert_file")}
client_tls_key_file = ${await show("ssl_key_file")}
server_tls_sslmode = verify-ca
server_tls_ca_file = ${await show("ssl_ca_file")}
`,
  );
  if ((await tryTool(["env", "pgbouncer", "--version"])).code !== 0) return null;
  const user = nodeAccount();
  // Like the node, it gets a session of its own, because the kernel may divide CPU time between sessions.
  const args = user ? ["pgbouncer", "-u", user.name, file] : ["pgbouncer", file];
  const process = startProcess({ name: "PgBouncer", command: "setsid", args });
  await until(() => process.output().includes("process up") || null, {
    what: "PgBouncer listens",
    abortIf: () => process.status() && new Error(process.output()),
  });
  return process;
}
