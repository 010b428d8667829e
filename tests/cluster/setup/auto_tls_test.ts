import { assertMatch } from "@std/assert";
import { join } from "node:path";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { type InitMachine, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { findProgram } from "../../kits/programs.ts";

Deno.test("nodes that share only a secret use TLS:", async (t) => {
  await using shell = await openInitShell();
  const { run } = shell;
  const [one, two] = [shell.machine("a"), shell.machine("b")];
  const peerPort = (at: InitMachine): string => /--raft-listen (\S+)/.exec(at.settings)?.[1] ?? "";
  const configure = (at: InitMachine, lines: string): Promise<string> => {
    const flags = at.settings.matchAll(/--(\w+)-(\S+) (\S+)/g);
    const user = nodeAccount();
    return run(`mkdir ${at.directory}; cd ${at.directory}
      (umask 077; openssl rand -hex 32 > secret; echo the-token-of-all-nodes > token)
      ${user ? `chown -R ${user.name} .` : ""}
      cat > pgraft.conf <<END
${lines}
node.data_dir = ${at.directory}/data
cluster.secret_file = ${at.directory}/secret
api.token_file = ${at.directory}/token
raft.auto_tls = true
raft.tls_names = db.example
postgresql.hba.all = hostssl all postgres 127.0.0.1/32 trust
${[...flags].map(([, section, key = "", value]) => `${section}.${key.replaceAll("-", "_")} = ${value}`).join("\n")}
END`);
  };
  const ctl = (at: InitMachine, words: string): Promise<string> => run(`pgraft ctl --config ${at.config} ${words}`);
  const eventually = (look: () => string | Promise<string>, pattern: RegExp): Promise<void> =>
    until(async () => assertMatch(await look(), pattern), {
      what: String(pattern),
      timeoutMs: 60_000,
      vain: shell.failure,
    });
  await configure(one, `node.id = 1\ncluster.members = 1@${peerPort(one)}`);
  await configure(two, `node.id = 2\ncluster.join = ${peerPort(one)}`);
  await run(`TMPDIR=/tmp pgraft serve --check --config ${one.config}`);
  shell.serve(one);
  await eventually(() => ctl(one, "status"), /primary/);

  await t.step("a node with a wrong secret is told so", async () => {
    const node = shell.serve(two);
    await eventually(node.output, /not signed by .* secret/);
    await run(`pgraft stop --config ${two.config}`);
  });

  await t.step("it joins with a secret that was changed twice", async () => {
    await ctl(one, "token secret rotate");
    await ctl(one, "token secret rotate");
    await ctl(one, "token secret show > b/secret");
    shell.serve(two);
    await eventually(() => ctl(one, "status"), / {2}streaming/);
  });

  await t.step("a member restarts whatever its secret_file holds", async () => {
    await run(`pgraft stop --postgres --config ${two.config}`);
    await run("openssl rand -hex 32 > b/secret");
    shell.serve(two);
    await eventually(() => ctl(two, "status"), / {2}streaming/);
  });

  await t.step("a client verifies one node with another's ca.crt", async () => {
    const authority = join(two.directory, "data", "tls", "ca.crt");
    await eventually(
      () =>
        run(
          `${findProgram("psql")} -Atc 'select ssl from pg_stat_ssl join pg_stat_replication using (pid)' ` +
            `'host=db.example hostaddr=127.0.0.1 port=${two.routerPort} user=postgres ` +
            `sslmode=verify-full sslrootcert=${one.directory}/data/tls/ca.crt' &&
            openssl verify -CAfile ${authority} a/data/tls/node.crt`,
        ),
      /^t$/m,
    );
  });

  await t.step("a removal names what the machine still knows", async () => {
    const printed = await ctl(one, "node remove 2 --yes");
    assertMatch(printed, /secret that you supplied stays valid.*from --api.*passwords.*The CA was not replaced/s);
  });
});
