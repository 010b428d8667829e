// With raft.auto_tls, nodes get their certificates from the cluster's shared secret alone, without `pgraft init`.
//
// The steps run in order on two nodes, whose directories are a/ and b/ in the shell's working directory. The first node
// runs throughout. The second joins it, restarts, and is finally removed.
// `shell.run()` asserts that a script succeeds, and `shell.serve()` starts a node in the background.

import { assertMatch } from "@std/assert";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { type InitMachine, type InitShell, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { findProgram } from "../../kits/programs.ts";

/** A standby's state in the table of `ctl status`. */
const STREAMING = / {2}streaming/;

function raftAddressOf(machine: InitMachine): string {
  return /--raft-listen (\S+)/.exec(machine.settings)?.[1] ?? "";
}

/** Turns a machine's flags into lines of pgraft.conf: `--router-read-only X` becomes `router.read_only = X`. */
function configLinesOf(machine: InitMachine): string[] {
  const flags = [...machine.settings.matchAll(/--(\w+)-(\S+) (\S+)/g)];
  return flags.map(([, section, key = "", value]) => `${section}.${key.replaceAll("-", "_")} = ${value}`);
}

/** Creates a machine's directory with its pgraft.conf, an API token, and a random secret of its own. */
async function configure(shell: InitShell, machine: InitMachine, ownLines: readonly string[]): Promise<void> {
  const { directory } = machine;
  const lines = [
    ...ownLines,
    `node.data_dir = ${directory}/data`,
    `cluster.secret_file = ${directory}/secret`,
    `api.token_file = ${directory}/token`,
    "raft.auto_tls = true",
    "raft.tls_names = db.example",
    "postgresql.hba.all = hostssl all postgres 127.0.0.1/32 trust",
    ...configLinesOf(machine),
  ];
  // When the test runs as root, the nodes run as another user.
  const user = nodeAccount();
  await shell.run(`mkdir ${directory}; cd ${directory}
    (umask 077; openssl rand -hex 32 > secret; echo the-token-of-all-nodes > token)
    ${user ? `chown -R ${user.name} .` : ""}
    cat > pgraft.conf <<END\n${lines.join("\n")}\nEND`);
}

/** Repeats `read` until its text matches. Gives up at once if a node has crashed. */
function untilMatches(shell: InitShell, read: () => string | Promise<string>, pattern: RegExp): Promise<void> {
  return until(async () => assertMatch(await read(), pattern), { what: String(pattern), abortIf: shell.failure });
}

Deno.test("nodes that share only a secret use TLS:", async (t) => {
  await using shell = await openInitShell();
  const first = shell.machine("a");
  const second = shell.machine("b");
  const ctl = (machine: InitMachine, args: string): Promise<string> =>
    shell.run(`pgraft ctl --config ${machine.config} ${args}`);
  await configure(shell, first, ["node.id = 1", `cluster.members = 1@${raftAddressOf(first)}`]);
  await configure(shell, second, ["node.id = 2", `cluster.join = ${raftAddressOf(first)}`]);

  await t.step("serve --check accepts a configuration whose certificates do not exist yet", async () => {
    await shell.run(`TMPDIR=/tmp pgraft serve --check --config ${first.config}`);
  });

  const hasStarted = await t.step("the first node becomes the primary", async () => {
    shell.serve(first);

    await untilMatches(shell, () => ctl(first, "status"), /primary/);
  });
  if (!hasStarted) return;

  await t.step("a node with another secret logs why it cannot join", async () => {
    // `configure()` has given each machine a random secret of its own.
    const node = shell.serve(second);

    await untilMatches(shell, node.output, /not signed by .* secret/);
    await shell.run(`pgraft stop --config ${second.config}`);
  });

  await t.step("a node joins with a secret that was rotated twice", async () => {
    // The CA's key is derived from the first secret. A rotated secret carries that key along.
    await ctl(first, "token secret rotate");
    await ctl(first, "token secret rotate");
    await ctl(first, "token secret show > b/secret");

    shell.serve(second);

    await untilMatches(shell, () => ctl(first, "status"), STREAMING);
  });

  await t.step("a node that has joined restarts even if its secret_file is wrong", async () => {
    await shell.run(`pgraft stop --postgres --config ${second.config}`);
    await shell.run("openssl rand -hex 32 > b/secret");

    shell.serve(second);

    await untilMatches(shell, () => ctl(second, "status"), STREAMING);
  });

  await t.step(
    "a client that verifies the second node with the first's ca.crt finds replication encrypted",
    async () => {
      // db.example is in both certificates by raft.tls_names. The second node's router leads to the primary.
      const conninfo = `host=db.example hostaddr=127.0.0.1 port=${second.routerPort} user=postgres ` +
        `sslmode=verify-full sslrootcert=${first.directory}/data/tls/ca.crt`;
      const sql = "select ssl from pg_stat_ssl join pg_stat_replication using (pid)";

      await untilMatches(shell, () => shell.run(`${findProgram("psql")} -Atc '${sql}' '${conninfo}'`), /^t$/m);
    },
  );

  await t.step("the second node's ca.crt verifies the first node's certificate", async () => {
    const verify = "openssl verify -CAfile b/data/tls/ca.crt a/data/tls/node.crt";

    await untilMatches(shell, () => shell.run(verify), /: OK$/m);
  });

  await t.step("node remove lists the credentials that the removed machine still has", async () => {
    const output = await ctl(first, "node remove 2 --yes");

    // In order: the secret from secret_file, the node's API address, passwords, and the CA.
    assertMatch(output, /secret that you supplied stays valid.*from --api.*passwords.*The CA was not replaced/s);
  });
});
