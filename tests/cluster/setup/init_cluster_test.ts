// Builds a cluster with the commands of the quick start. `docBlock()` returns a code block of the documentation, with
// the given replacements. A machine is a directory with its own ports. `pgraft init` on the first one prints two join
// tokens, each of which admits one more node. The steps share one cluster and run in order.

import { assert, assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { nodeAccount } from "../../../cli/lab/cluster.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { type InitMachine, type InitShell, joinTokensIn, openInitShell } from "../../kits/nodes/init_kit.ts";
import { until } from "../../kits/nodes/mod.ts";
import { listing, ownerOf } from "../../kits/postgres/fault_kit.ts";
import { findProgram } from "../../kits/programs.ts";

const EXIT_FAILURE = 1;
const WAIT_MS = 180_000;
/** The test starts the nodes itself. */
const NO_SERVICE = { "sudo systemctl enable --now pgraft": "" };

// A join token ends with "PIN@ADDRESS": 43 characters of a hash of the issuing node's key, and that node's address.
const PIN_AND_ADDRESS = /.{43}@.*/;
const LETTER_OF_PIN = /.(?=.@)/;

/** Four machines, and the documented commands for them. Machine a becomes node 1, b node 2, and so on. */
class Machines {
  readonly a: InitMachine;
  readonly b: InitMachine;
  readonly c: InitMachine;
  readonly d: InitMachine;

  constructor(readonly shell: InitShell) {
    this.a = shell.machine("a");
    this.b = shell.machine("b");
    this.c = shell.machine("c");
    this.d = shell.machine("d");
  }

  ctl(machine: InitMachine, args: string): Promise<string> {
    return this.shell.run(`pgraft ctl --config ${machine.config} ${args}`);
  }

  /** Runs `pgraft init --join` on a machine, asserts its exit code, and returns its output. */
  join(machine: InitMachine, tokenAndFlags: string, exitCode = 0): Promise<string> {
    const replacements = { TOKEN: `${tokenAndFlags} ${machine.flags}`, ...NO_SERVICE };
    return this.shell.run(docBlock("docs/start/quick-start.md#join", replacements), exitCode);
  }

  /** Runs a statement with psql, as the application's user, through a machine's router port. */
  query(machine: InitMachine, sql: string): Promise<string> {
    return this.shell.run(docBlock("docs/start/quick-start.md#login", {
      "ctl status": `ctl --config ${machine.config} status`,
      "/etc/pgraft": this.a.directory,
      "10.0.0.1": "127.0.0.1",
      "port=7432": `port=${machine.routerPort}`,
      "psql": findProgram("psql"),
      "select current_user": sql,
    }));
  }

  /** Has node 2 issue a join token. */
  async newToken(): Promise<string> {
    const script = docBlock("docs/operate/node-setup.md#token", { ctl: `ctl --config ${this.b.config}` });
    return joinTokensIn(await until(() => this.shell.run(script), { what: "a token is created" })).join();
  }

  /** Repeats a command until it succeeds and, if there is a pattern, its output matches. */
  eventually(what: string, read: () => Promise<string>, pattern = /^/): Promise<void> {
    const options = { what, timeoutMs: WAIT_MS, abortIf: this.shell.failure };
    return until(async () => assertMatch(await read(), pattern), options);
  }

  untilTwoStandbysStream(askedMachine: InitMachine): Promise<void> {
    const status = (): Promise<string> => this.ctl(askedMachine, "status");
    return this.eventually("two standbys stream", status, / {2}streaming[^]* {2}streaming/);
  }
}

/** Joins machines b and c with the tokens in the output of the first `pgraft init`. */
async function testJoining(t: Deno.TestContext, machines: Machines, printed: string): Promise<void> {
  const { shell, a, b, c, d } = machines;
  const [tokenForB = "", tokenForC = ""] = joinTokensIn(printed);

  await t.step("a second node joins with a printed token", async () => {
    await machines.join(b, tokenForB);
  });

  await t.step("a join fails if the token's pin does not match the first node", async () => {
    const wrongPin = tokenForC.replace(LETTER_OF_PIN, (letter) => letter === "A" ? "B" : "A");

    assertMatch(await machines.join(c, wrongPin, EXIT_FAILURE), /does not match the join token/);
  });

  await t.step("a join fails if the node's name is taken", async () => {
    const output = await machines.join(c, `${tokenForC} --node-name node1`, EXIT_FAILURE);

    assertMatch(output, /Node name node1 is already used/);
  });

  await t.step("a join fails if one of the node's ports is taken", async () => {
    using _taken = Deno.listen({ hostname: "127.0.0.1", port: Number(c.routerPort) });

    assertMatch(await machines.join(c, tokenForC, EXIT_FAILURE), /is already in use.* set --router-read-write to/);
  });

  await t.step("the failed joins have used up neither the token nor an ID", async () => {
    assertMatch(await machines.join(c, tokenForC), /for node3 \(ID 3\) of/);
  });

  await t.step("the joined nodes become standbys", async () => {
    shell.serve(b);
    shell.serve(c);

    await machines.untilTwoStandbysStream(a);
  });

  await t.step("a client logs in with the printed command", async () => {
    const psql = /PGPASSWORD.*/.exec(printed)?.[0].replace("psql", findProgram("psql"));

    await machines.eventually("the client logs in", () => shell.run(`${psql} -Atc 'select current_user'`), /^app$/m);
  });

  await t.step("a client writes through a standby's router", async () => {
    const sql = "create table if not exists t as select 6 * 7 as answer";

    await machines.eventually("the client writes", () => machines.query(c, sql));
  });

  await t.step("a used token is refused by another node too, before any file is written", async () => {
    // Keep the secret of the token that machine b has used, but address it to node 2 instead of node 1.
    const node2PinAndAddress = PIN_AND_ADDRESS.exec(await machines.newToken())?.[0] ?? "";
    const usedTokenAtNode2 = tokenForB.replace(PIN_AND_ADDRESS, node2PinAndAddress);

    const output = await machines.join(d, usedTokenAtNode2, EXIT_FAILURE);

    assertMatch(output, /already used by node ?2/);
    assertEquals(await listNames(d.directory), []);
  });
}

async function runInitdb(dataDir: string): Promise<void> {
  const args = ["-D", dataDir, "-A", "trust", "--no-sync"];
  const { success } = await new Deno.Command(findProgram("initdb"), { args, cwd: "/", ...ownerOf("postgres") })
    .output();
  assert(success);
}

/** Replaces node 1, which has been stopped and has lost its data, with machine d. */
async function testReplacement(t: Deno.TestContext, machines: Machines): Promise<void> {
  const { shell, b, d } = machines;
  const dataDir = join(d.directory, "data", "pg");

  await t.step("removing a node revokes the older tokens", async () => {
    const olderToken = await machines.newToken();

    const remove = (): Promise<string> => machines.ctl(b, "node remove 1 --yes || true");
    await machines.eventually("node 1 is removed", remove, /removed|not a member/);

    assertMatch(await machines.join(d, olderToken, EXIT_FAILURE), /revoked/);
  });

  await t.step("the replacement gets a new ID", async () => {
    // IDs 1 to 3 have been used, and that of the removed node is not used again.
    assertMatch(await machines.join(d, await machines.newToken()), /\(ID 4\) of/);
  });

  await t.step("the replacement becomes a standby even if its certificate is lost", async () => {
    await Deno.remove(join(d.directory, "data", "node.crt"));

    shell.serve(d);

    await machines.untilTwoStandbysStream(d);
  });

  await t.step("a client reads the earlier row through the replacement", async () => {
    // 42 is the `6 * 7` that a client has written before node 1 was lost.
    await machines.eventually("the new node serves the row", () => machines.query(d, "table t"), /^ +42$/m);
  });

  await t.step("a node does not modify a data directory of another cluster", async () => {
    await shell.run(`pgraft stop --postgres --config ${d.config}; rm -r ${dataDir}`);
    await runInitdb(dataDir);
    // The listing includes modification times.
    const before = await listing(dataDir);

    shell.serve(d);

    const status = (): Promise<string> => machines.ctl(d, "status");
    await machines.eventually("the status reports it", status, /data directory belongs to another cluster/);
    assertEquals(await listing(dataDir), before);
  });

  await t.step("the node becomes a standby again once that directory is moved away", async () => {
    await Deno.rename(dataDir, join(shell.root, "foreign"));

    await machines.untilTwoStandbysStream(d);
  });
}

Deno.test("pgraft init creates a cluster:", async (t) => {
  await using shell = await openInitShell();
  const machines = new Machines(shell);
  const { a } = machines;
  const init = docBlock("docs/start/quick-start.md#first", { "--address 10.0.0.1": a.flags, ...NO_SERVICE });
  // A strict umask must not lock the node's user out.
  const printed = await shell.run(`umask 077\n${init}`);
  const firstNode = shell.serve(a);

  await t.step("only the node's user and root can read the secrets", async () => {
    // Under root, the node runs as another user, and reads the files through its group.
    const expectedMode = nodeAccount() ? 0o640 : 0o600;

    for (const name of ["secret", "ca.key", "node.key", "first_user.password"]) {
      const { mode, uid } = await Deno.stat(join(a.directory, name));
      assertEquals((mode ?? 0) & 0o777, expectedMode, name);
      assertEquals(uid, Deno.uid(), name);
    }
  });

  await t.step("a second run overwrites nothing", async () => {
    const output = await shell.run(init, EXIT_FAILURE);

    assertMatch(output, /pgraft.conf already exists, and pgraft init does not overwrite files/);
  });

  await testJoining(t, machines, printed);

  await t.step("pgraft stop ends the first node cleanly", async () => {
    await shell.run(`pgraft stop --postgres --config ${a.config}`);

    assert((await firstNode.ended).success);
  });

  await t.step("the first node does not bootstrap a second cluster on an empty disk", async () => {
    await shell.run(`rm -r ${a.directory}/data/*`);

    const output = await shell.run(`exec pgraft serve --config ${a.config}`, EXIT_FAILURE);

    assertMatch(output, /could bootstrap a second cluster/);
  });

  await testReplacement(t, machines);
});

/** Runs a script in tmux, answers each prompt in turn, and waits until the script has succeeded. */
async function answerPrompts(
  shell: InitShell,
  script: string,
  dialog: readonly { prompt: RegExp; answer: string }[],
): Promise<void> {
  const tmux = (args: string): Promise<string> => shell.run(`tmux -f /dev/null -S tmux.sock ${args}`);
  const untilShown = (text: RegExp): Promise<void> =>
    until(async () => assertMatch((await tmux("capture-pane -pJ")).trim(), text), {
      what: `it shows ${text}`,
      timeoutMs: WAIT_MS,
    });

  await tmux(`new-session -d -x 200 -y 200 sh -c '${script} echo "ended with $?"; read line'`);
  try {
    for (const { prompt, answer } of dialog) {
      await untilShown(prompt);
      await tmux(`send-keys '${answer}' Enter`);
    }
    await untilShown(/ended with 0$/);
  } finally {
    await tmux("kill-server || true");
  }
}

Deno.test("pgraft init on a terminal", async (t) => {
  await using shell = await openInitShell();
  const { settings, config } = shell.machine("node1");
  const script = docBlock("docs/operate/node-setup.md#directory", {
    "--address 127.0.0.1": settings,
    serve: "serve --check",
  });

  await t.step("prompts for each setting until its answer is valid", () =>
    answerPrompts(shell, script, [
      // An empty answer accepts the default, which here is a new cluster.
      { prompt: /Join token.*:$/, answer: "" },
      { prompt: /Address of.*:$/, answer: "0.0.0.0" },
      { prompt: /Invalid value: expected an IP.*\nAddress of.*:$/, answer: "127.0.0.1" },
      { prompt: /Cluster name \[pgraft_cluster\]:$/, answer: "shop" },
      { prompt: /user \[app\]:$/, answer: "clerk" },
      { prompt: /database \[clerk\]:$/, answer: "" },
      { prompt: /Backup repository.*:$/, answer: "s3://backups/shop" },
      { prompt: /Networks.*\[all\]:$/, answer: "10.0.0.0/8, 127.0.0.0/8" },
    ]));

  await t.step("writes the answers to the configuration", async () => {
    const text = await Deno.readTextFile(config);

    // The database has got its default, the user's name.
    assertMatch(text, /^name = shop$[^]*^first_database = clerk$[^]*hostssl all all 127.0.0.0\/8 /m);
    assertMatch(text, /^repository = s3:..backups.shop$/m);
  });
});
