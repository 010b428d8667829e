// With raft.auto_tls, nodes get their certificates from the cluster secret alone. The configuration is written by hand.

import { assertMatch } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { type InitMachine, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { findProgram } from "../../kits/programs.ts";

Deno.test("nodes that share only a secret use TLS:", async (t) => {
  await using shell = await openInitShell();
  const { run } = shell;
  const [first, second] = [shell.machine("a"), shell.machine("b")];
  const peerPort = (machine: InitMachine): string => /--raft-listen (\S+)/.exec(machine.settings)?.[1] ?? "";

  const configure = (machine: InitMachine, lines: string): Promise<string> => {
    const flags = machine.settings.matchAll(/--(\w+)-(\S+) (\S+)/g);
    const user = nodeAccount();
    return run(`mkdir ${machine.directory}; cd ${machine.directory}
      (umask 077; openssl rand -hex 32 > secret; echo the-token-of-all-nodes > token)
      ${user ? `chown -R ${user.name} .` : ""}
      cat > pgraft.conf <<END
${lines}
node.data_dir = ${machine.directory}/data
cluster.secret_file = ${machine.directory}/secret
api.token_file = ${machine.directory}/token
raft.auto_tls = true
raft.tls_names = db.example
postgresql.hba.all = hostssl all postgres 127.0.0.1/32 trust
${[...flags].map(([, section, key = "", value]) => `${section}.${key.replaceAll("-", "_")} = ${value}`).join("\n")}
END`);
  };

  const ctl = (machine: InitMachine, args: string): Promise<string> =>
    run(`pgraft ctl --config ${machine.config} ${args}`);
  const eventually = (read: () => string | Promise<string>, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await read(), pattern), {
      what: String(pattern),
      timeoutMs: 60_000,
      abortIf: shell.failure,
    });

  await configure(first, `node.id = 1\ncluster.members = 1@${peerPort(first)}`);
  await configure(second, `node.id = 2\ncluster.join = ${peerPort(first)}`);
  await run(`TMPDIR=/tmp pgraft serve --check --config ${first.config}`);
  shell.serve(first);
  await eventually(() => ctl(first, "status"), /primary/);

  await t.step("a node with a wrong secret logs why it cannot join", async () => {
    const node = shell.serve(second);
    await eventually(node.output, /not signed by .* secret/);
    await run(`pgraft stop --config ${second.config}`);
  });

  await t.step("a node joins with a secret that was rotated twice", async () => {
    await ctl(first, "token secret rotate");
    await ctl(first, "token secret rotate");

    await ctl(first, "token secret show > b/secret");
    shell.serve(second);
    await eventually(() => ctl(first, "status"), / {2}streaming/);
  });

  await t.step("a member restarts even if its secret_file is wrong", async () => {
    await run(`pgraft stop --postgres --config ${second.config}`);
    await run("openssl rand -hex 32 > b/secret");
    shell.serve(second);
    await eventually(() => ctl(second, "status"), / {2}streaming/);
  });

  await t.step("a client verifies one node with another's ca.crt", async () => {
    const authority = join(second.directory, "data", "tls", "ca.crt");
    await eventually(
      () =>
        run(
          `${findProgram("psql")} -Atc 'select ssl from pg_stat_ssl join pg_stat_replication using (pid)' ` +
            `'host=db.example hostaddr=127.0.0.1 port=${second.routerPort} user=postgres ` +
            `sslmode=verify-full sslrootcert=${first.directory}/data/tls/ca.crt' &&
            openssl verify -CAfile ${authority} a/data/tls/node.crt`,
        ),
      /^t$/m,
    );
  });

  await t.step("node remove lists the credentials that the removed machine still has", async () => {
    const printed = await ctl(first, "node remove 2 --yes");
    assertMatch(printed, /secret that you supplied stays valid.*from --api.*passwords.*The CA was not replaced/s);
  });
});
