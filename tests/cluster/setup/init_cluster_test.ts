// Builds a cluster with the commands of the quick start. `docBlock()` returns a code block of the documentation, with
// the given replacements.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { listing, ownerOf } from "../../kits/postgres/fault_kit.ts";
import { findProgram } from "../../kits/programs.ts";

/** The test starts the nodes itself. */
const NO_SERVICE = { "sudo systemctl enable --now pgraft": "" };

// Every other cluster of the suite is created by pgraft init too.
Deno.test("pgraft init creates a cluster:", async (t) => {
  await using shell = await openInitShell();
  const { run, serve, machine } = shell;
  const [nodeA, nodeB, nodeC, nodeD] = [machine("a"), machine("b"), machine("c"), machine("d")];
  const psql = findProgram("psql");

  const ctl = (host: InitMachine, args: string): Promise<string> => run(`pgraft ctl --config ${host.config} ${args}`);
  const eventually = (what: string, read: () => Promise<string>, pattern = /^/): Promise<void> =>
    until(async () => assertMatch(await read(), pattern), { what, timeoutMs: 180_000, abortIf: shell.failure });
  const query = (host: InitMachine, sql: string): Promise<string> =>
    run(docBlock("docs/start/quick-start.md#login", {
      "ctl status": `ctl --config ${host.config} status`,
      "/etc/pgraft": nodeA.directory,
      "10.0.0.1": "127.0.0.1",
      "port=7432": `port=${host.routerPort}`,
      "psql": psql,
      "select current_user": sql,
    }));
  const joinAs = (host: InitMachine, token: string, code = 0): Promise<string> =>
    run(docBlock("docs/start/quick-start.md#join", { TOKEN: `${token} ${host.flags}`, ...NO_SERVICE }), code);
  const newToken = async (): Promise<string> => {
    const script = docBlock("docs/operate/node-setup.md#token", { ctl: `ctl --config ${nodeB.config}` });
    return joinTokensIn(await until(() => run(script), { what: "a token is created" })).join();
  };
  const untilStreaming = (host: InitMachine): Promise<void> =>
    eventually("two standbys stream", () => ctl(host, "status"), / {2}streaming[^]* {2}streaming/);

  const initCommand = docBlock("docs/start/quick-start.md#first", { "--address 10.0.0.1": nodeA.flags, ...NO_SERVICE });
  const printed = await run(`umask 077\n${initCommand}`);
  const [tokenForB = "", tokenForC = ""] = joinTokensIn(printed);
  const firstNode = serve(nodeA);

  await t.step("only the node's user and root can read the secrets", async () => {
    for (const name of ["secret", "ca.key", "node.key", "first_user.password"]) {
      const { mode, uid } = await Deno.stat(join(nodeA.directory, name));
      assertEquals([(mode ?? 0) & 0o777, uid], [nodeAccount() ? 0o640 : 0o600, Deno.uid()]);
    }
  });

  await t.step("a second run overwrites nothing", async () => {
    assertMatch(await run(initCommand, 1), /pgraft.conf already exists, and pgraft init does not overwrite files/);
  });

  await t.step("two nodes join, and failed attempts do not consume their tokens", async () => {
    await joinAs(nodeB, tokenForB);

    // Change a character in the token's pin of the CA.
    const wrongPin = tokenForC.replace(/.(?=.@)/, (letter) => letter === "A" ? "B" : "A");
    assertMatch(await joinAs(nodeC, wrongPin, 1), /does not match the join token/);
    assertMatch(await joinAs(nodeC, `${tokenForC} --node-name node1`, 1), /Node name node1 is already used/);
    {
      using _taken = Deno.listen({ hostname: "127.0.0.1", port: Number(nodeC.routerPort) });
      assertMatch(await joinAs(nodeC, tokenForC, 1), /is already in use.* set --router-read-write to/);
    }

    assertMatch(await joinAs(nodeC, tokenForC), /for node3 \(ID 3\) of/);
    serve(nodeB);
    serve(nodeC);
    await untilStreaming(nodeA);
  });

  await t.step("a client logs in with the printed line, and writes through another node", async () => {
    const line = /PGPASSWORD.*/.exec(printed)?.[0].replace("psql", psql);
    await eventually("the client logs in", () => run(`${line} -Atc 'select current_user'`), /^app$/m);
    await eventually("the client writes", () => query(nodeC, "create table if not exists t as select 6 * 7 as answer"));
  });

  await t.step("another member refuses a used token", async () => {
    // A token ends with the pin and the address of the member that issued it.
    const issuerSuffix = /.{43}@.*/;
    const usedTokenAtB = tokenForB.replace(issuerSuffix, issuerSuffix.exec(await newToken())?.[0] ?? "");
    assertMatch(await joinAs(nodeD, usedTokenAtB, 1), /already used by node ?2/);
    assertEquals(await listNames(nodeD.directory), []);
  });

  await t.step("the first node does not bootstrap a second cluster on an empty disk", async () => {
    await run(`pgraft stop --postgres --config ${nodeA.config}`);
    assert((await firstNode.ended).success);
    await run(`rm -r ${nodeA.directory}/data/*`);

    assertMatch(await run(`exec pgraft serve --config ${nodeA.config}`, 1), /could bootstrap a second cluster/);
  });

  await t.step("a machine replaces the first node, whose removal revokes older tokens", async () => {
    const older = await newToken();
    await eventually(
      "node 1 is removed",
      () => ctl(nodeB, "node remove 1 --yes || true"),
      /removed|not a member/,
    );
    assertMatch(await joinAs(nodeD, older, 1), /revoked/);

    assertMatch(await joinAs(nodeD, await newToken()), /\(ID 4\) of/);
    await Deno.remove(join(nodeD.directory, "data", "node.crt"));

    serve(nodeD);
    await untilStreaming(nodeD);
    await eventually("the new node serves the row", () => query(nodeD, "table t"), /^ +42$/m);
  });

  await t.step("a node does not modify a data directory of another cluster", async () => {
    const dataDir = join(nodeD.directory, "data", "pg");
    await run(`pgraft stop --postgres --config ${nodeD.config}; rm -r ${dataDir}`);
    const { success } = await new Deno.Command(findProgram("initdb"), {
      args: ["-D", dataDir, "-A", "trust", "--no-sync"],
      cwd: "/",
      ...ownerOf("postgres"),
    }).output();
    assert(success);
    const before = await listing(dataDir);

    serve(nodeD);
    await eventually(
      "the status reports the foreign data directory",
      () => ctl(nodeD, "status"),
      /data directory belongs to another cluster/,
    );
    assertEquals(await listing(dataDir), before);

    await Deno.rename(dataDir, join(shell.root, "foreign"));
    await untilStreaming(nodeD);
  });
});

Deno.test("pgraft init prompts on a terminal, and repeats a prompt after an invalid answer", async () => {
  await using shell = await openInitShell();
  const { settings, config } = shell.machine("node1");
  const tmux = (args: string): Promise<string> => shell.run(`tmux -f /dev/null -S tmux.sock ${args}`);
  const script = docBlock("docs/operate/node-setup.md#directory", {
    "--address 127.0.0.1": settings,
    serve: "serve --check",
  });
  await tmux(`new-session -d -x 200 -y 200 sh -c '${script} echo "ended with $?"; read line'`);

  try {
    for (
      const [prompt, answer] of [
        [/Join token.*:$/, ""],
        [/Address of.*:$/, "0.0.0.0"],
        [/Invalid value: expected an IP.*\nAddress of.*:$/, "127.0.0.1"],
        [/Cluster name \[pgraft_cluster\]:$/, "shop"],
        [/user \[app\]:$/, "clerk"],
        [/database \[clerk\]:$/, ""],
        [/Backup repository.*:$/, "s3://backups/shop"],
        [/Networks.*\[all\]:$/, "10.0.0.0/8, 127.0.0.0/8"],
        [/ended with 0$/, ""],
      ] as const
    ) {
      await until(async () => assertMatch((await tmux("capture-pane -pJ")).trim(), prompt), {
        what: `it shows ${prompt}`,
        timeoutMs: 180_000,
      });
      await tmux(`send-keys '${answer}' Enter`);
    }
  } finally {
    await tmux("kill-server || true");
  }

  assertMatch(
    await Deno.readTextFile(config),
    /^name = shop$[^]*^first_database = clerk$[^]*hostssl all all 127.0.0.0\/8 /m,
  );
  assertMatch(await Deno.readTextFile(config), /^repository = s3:..backups.shop$/m);
});
