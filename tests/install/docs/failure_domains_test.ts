/**
 * Follows the guides on clusters with failure domains. A "zone" is a group of machines that may fail together, and with
 * `survive=zone` the cluster must tolerate the loss of any one. A "site" is a distant location, whose nodes don't vote
 * unless it is the main one. A "witness" is a node that votes, but has no PostgreSQL.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. A machine's `run()` throws
 * if any command fails, its `retry()` repeats a script until it succeeds, and disposing of it is like losing it
 * permanently. The steps of a test share its machines, and run in order. Machine `one` is at 10.0.0.1, and so on.
 *
 * @module
 */
import { assertEquals, assertMatch, assertNotMatch } from "@std/assert";
import { print } from "../../kits/base/print.ts";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { joinTokensIn } from "../../kits/nodes/init_kit.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";
import { createTestRepository } from "../../kits/postgres/backup_kit.ts";
import { step } from "../../kits/steps.ts";

const ignore = !canMakeNetworks();
const METRICS = "curl -sS --unix-socket /var/lib/pgraft/api.sock localhost/metrics";
/** Drops all packets. The link stays up, so nobody gets an error. */
const DROP_ALL_PACKETS = "nft 'table inet hole { chain input { type filter hook input priority 0; policy drop; }; " +
  "chain output { type filter hook output priority 0; policy drop; }; }'";
/**
 * Prints the status on one line, so that a search finds wrapped text. The command fails if the cluster is unhealthy.
 */
const UNWRAPPED_STATUS = "{ pgraft ctl status || true; } | tr -s ' \\n' ' '";

const UNTIL_OUTAGE = "until [ -e outage ]; do sleep 0.05; done";
/**
 * What each client does between opening its session and its next write. The file `outage` marks the outage's start.
 * With the options from `ctl dsn`, keep-alive probes every second, and gives up after at least 4 s without an answer.
 * That is 3 s into the outage at the earliest.
 */
const CLIENTS = [
  { id: 0, name: "waiting for a result", script: "echo 'select pg_sleep(600);'" },
  { id: 1, name: "sending at once", script: UNTIL_OUTAGE },
  { id: 2, name: "idle, and sending just before keep-alive ends the session", script: `${UNTIL_OUTAGE}; sleep 2.9` },
  { id: 3, name: "idle for longer", script: `${UNTIL_OUTAGE}; sleep 6` },
];

async function testZones(t: Deno.TestContext, { add }: DocNetwork): Promise<void> {
  const [one, two, three] = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")];
  const [four, five] = [await add("10.0.0.4"), await add("10.0.0.5")];
  const initOutput = await initFirstNode(one, "--node-zone a");
  const [secondToken = "", thirdToken = ""] = joinTokensIn(initOutput);

  await t.step("init says that the other nodes need a zone too", () => {
    assertMatch(initOutput, /Add --node-zone NAME to each/);
  });

  await step(t, "a join without a zone is refused", async () => {
    assertMatch(await failToJoin(two, secondToken), /uses zones \(a\).*--node-zone/);
  });

  await step(t, "the refused token still works with a zone", async () => {
    await Promise.all([join(two, secondToken, "--node-zone b"), join(three, thirdToken, "--node-zone c")]);

    await untilHealthy(one, { standbys: 2 });
  });

  await step(t, "with survive=zone, the refusal names that setting", async () => {
    await requireZoneSurvival(one);

    const refusal = await failToJoin(four, await newToken(one));

    assertMatch(refusal, /survive=zone.*--node-zone/);
  });

  await step(t, "the metrics say that the loss of a zone is tolerated", async () => {
    await untilMetric(two, "survives_zone 1");
    await untilMetric(two, "commits_in_one_zone 0");
  });

  await step(t, "clients write again when the primary's machine becomes unreachable", async () => {
    const client = await add("10.0.0.100");
    const defineSql = await prepareClientMachine(client, one);
    await client.run(`${defineSql}; sql -c 'create table t (n int)'`);
    await startClients(client, defineSql);

    const outageStartMs = Number(await one.run(`${DROP_ALL_PACKETS}; date +%s%3N`));
    await client.run("touch outage");

    await untilClientsHaveWritten(client, outageStartMs);
    const written = await client.run(`${defineSql}; sql -c 'select distinct n from t order by n' 2> /dev/null`);
    // Each client has inserted its ID after reconnecting. No -1 from a session with the lost machine has arrived.
    assertEquals(written, CLIENTS.map(({ id }) => id).join("\n"));
  });

  await step(t, "the metrics say that the loss of another zone is not tolerated", async () => {
    // The previous step has cut off zone a, so the quorum needs both b and c.
    await untilMetric(two, "survives_zone 0");
  });

  await step(t, "a replacement inherits the zone of an unreachable node", async () => {
    await one[Symbol.asyncDispose]();

    const output = await replaceNode("node1", { on: four, via: two });

    assertMatch(output, /for node1 .*, in zone a\./);
    await untilHealthy(two, { standbys: 2 });
    const status = await untilOutputHas(two, "pgraft ctl status", "loss of any one zone");
    // node1 now has the address of machine four.
    assertMatch(status, /node1 +a +10\.0\.0\.4/);
  });

  await step(t, "a replacement inherits the zone of a removed node", async () => {
    // Two zones could not satisfy survive=zone.
    await two.retry("pgraft ctl config set survive=node --yes");
    await two.retry("pgraft ctl node remove node1 --yes");
    await four[Symbol.asyncDispose]();

    const output = await replaceNode("node1", { on: five, via: two });

    assertMatch(output, /, in zone a\./);
    await untilHealthy(two, { standbys: 2 });
  });
}

/** Runs `pgraft recover --site west`, and returns its output even if it refuses. */
function recoverWestSite(machine: DocMachine): Promise<string> {
  return machine.run(`${docBlock("docs/runbooks/lost-quorum.md#recover-site").trim()} --lost node1 || true`);
}

/** Node 1 is alone in the site `main`. Nodes 2 and 3 are in the site `west`. */
async function testSites(t: Deno.TestContext, { add }: DocNetwork): Promise<void> {
  const [one, two, three] = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")];
  const [four, five] = [await add("10.0.0.4"), await add("10.0.0.5")];
  const [secondToken = "", thirdToken = ""] = joinTokensIn(await initFirstNode(one));

  await step(t, "a join without a site is refused once there are two sites", async () => {
    await join(two, secondToken, "--node-site west");
    await untilHealthy(one, { standbys: 1 });

    const refusal = await failToJoin(three, thirdToken);

    assertMatch(refusal, /uses sites \(main, west\).*--node-site/);
  });

  await step(t, "the refused token still works with a site", async () => {
    await join(three, thirdToken, "--node-site west");

    await untilHealthy(one, { standbys: 2 });
  });

  await step(t, "the metrics include the second site's lag", async () => {
    await untilMetric(one, 'site_lag_seconds\\{site="west"\\} [0-9]+');
  });

  await step(t, "a replacement in another site is refused", async () => {
    await three[Symbol.asyncDispose]();
    await one.retry("pgraft ctl status | grep 'pgraft on node3 is unreachable'");

    const refusal = await failToJoin(four, await newToken(one), "--replace node3 --node-site main");

    assertMatch(refusal, /is in site west/);
  });

  await step(t, "a replacement inherits the site", async () => {
    const output = await replaceNode("node3", { on: four, via: one });

    assertMatch(output, /, in site west\./);
    await untilHealthy(one, { standbys: 2 });
  });

  await step(t, "when the main site is lost, status suggests only the recovery of the other", async () => {
    await one.run(DROP_ALL_PACKETS);
    // The advice must not depend on what a node remembers from before the loss.
    await four.run("systemctl restart pgraft");

    for (const machine of [two, four]) {
      await machine.retry(`${UNWRAPPED_STATUS} | grep 'pgraft recover --site west'`);
      // The seven characters after the command are " --site" in every suggestion.
      const suggestions = await machine.run("pgraft ctl status --json | grep -oE 'pgraft recover.{7}' | sort -u");
      assertEquals(suggestions, "pgraft recover --site");
    }
  });

  await step(t, "the suggested command makes the other site writable", async () => {
    await one[Symbol.asyncDispose]();

    // The command must run on the node with the newest log, which may be either. Node 3 is now on machine four.
    let output = await recoverWestSite(two);
    if (output.includes("Run the command on node3")) output = await recoverWestSite(four);

    assertMatch(output, /will promote site west/);
    await two.retry("pgraft ctl status | grep 'Writable on'");
  });

  await step(t, "a replacement for a node of the lost site rejoins in that site", async () => {
    await replaceNode("node1", { on: five, via: two });

    await two.retry("pgraft ctl status | grep -E 'node1 +main .* streaming'");
  });
}

/** Two database nodes and a witness begin without zones, and back up to `repositoryPath`. */
async function testAddedZones(t: Deno.TestContext, { add }: DocNetwork, repositoryPath: string): Promise<void> {
  const [one, two, witness] = [await add("10.0.0.1"), await add("10.0.0.2"), await add("10.0.0.3")];
  const [four, five] = [await add("10.0.0.4"), await add("10.0.0.5")];
  const initOutput = await initFirstNode(one, `--backup-repository ${repositoryPath}`);
  const [secondToken = "", thirdToken = ""] = joinTokensIn(initOutput);
  await join(two, secondToken);
  await join(witness, thirdToken, "--postgresql-managed false");
  await untilHealthy(one, { standbys: 1 });

  await step(t, "each node takes the zone that its file names at a restart", async () => {
    for (const [zone, machine] of Object.entries({ a: one, b: two, c: witness })) {
      // This adds a line to the section [node].
      await restartWithEdit(machine, `/^.node.$/a zone = ${zone}`);

      await one.retry(`pgraft ctl health; pgraft ctl status | grep -E 'node. +${zone} '`);
    }
  });

  await step(t, "the cluster then tolerates the loss of a zone", async () => {
    await requireZoneSurvival(one);

    await untilMetric(witness, "survives_zone 1");
  });

  // The last step restores this backup.
  await one.retry("pgraft ctl backup create");

  await step(t, "a witness takes a new zone from its file, but no new site, which would cost its vote", async () => {
    await restartWithEdit(witness, "s/^zone = c/zone = d\\nsite = east/");

    const status = await untilOutputHas(one, "pgraft ctl status --json", '"zone": *"d"');
    assertNotMatch(status, /east/);
  });

  // The arguments are the node's ID, its host and its Raft port.
  const addNode4 = `pgraft ctl sql query "select pgraft_add_node(4, '10.0.0.4', 7400)"`;

  await step(t, "pgraft_add_node() refuses a node without a zone in the main site", async () => {
    // init insists on a zone, so it is removed afterwards. A dead address keeps the node from joining by itself.
    await four.run(`pgraft init --join ${await newToken(one)} --node-zone e --node-site main`);
    await editConfig(four, "/^zone = /d; s/^join = .*/join = 10.0.0.4:1/");
    await four.run("systemctl start pgraft");

    // This is repeated until the new node listens.
    const error = await one.retry(
      `${addNode4} > said 2>&1 || true; cat said; ! grep -q 'Could not connect to node' said`,
    );

    assertMatch(error, /requires a zone/);
  });

  await step(t, "pgraft_add_node() accepts that node in another site, where it can write", async () => {
    await restartWithEdit(four, "s/^site = main/site = west/");

    await one.retry(addNode4);
    await restartWithEdit(four, "s/^join = .*/join = 10.0.0.1:7400/");

    await four.retry(`pgraft ctl sql query --node node4 "select pgraft_kv_put('from', 'west')"`);
    assertEquals(await one.run("pgraft ctl kv get from"), "west");
  });

  await step(t, "the node in the other site has never had a vote", async () => {
    // A learner receives the Raft log, but does not vote.
    assertMatch(await one.run("pgraft ctl node list"), /node4 .*learner/);
    // A leader would log this when it takes a vote away.
    for (const voter of [one, two, witness]) await voter.run("! grep code=raft_roles_adjusted /run/pgraft.log");
  });

  await step(t, "a restore keeps survive=zone, and warns that the nodes need zones", async () => {
    await five.run(`echo '${await one.run("cat /var/lib/pgraft/backup_keys")}' > backup_keys`);
    for (const machine of [one, two, witness, four]) await machine[Symbol.asyncDispose]();
    const restoreLatest = docBlock("docs/runbooks/point-in-time-recovery.md#restore", {
      "s3://backups/shop": repositoryPath,
      "/media/safe": ".",
    });

    const output = await five.run(restoreLatest);
    await five.run("systemctl start pgraft");

    assertMatch(output, /survive=zone.*--node-zone/);
    await five.retry(`${UNWRAPPED_STATUS} | grep 'the zone of node1 is unknown'`);
  });
}

Deno.test(`a cluster with zones replaces an unreachable machine (${MACHINES_NEED})`, { ignore }, async (t) => {
  await withMachines((network) => testZones(t, network));
});

Deno.test(`a second site takes over from a lost one (${MACHINES_NEED})`, { ignore }, async (t) => {
  await withMachines((network) => testSites(t, network));
});

Deno.test(`a cluster without failure domains gets zones (${MACHINES_NEED})`, { ignore }, async (t) => {
  await using repository = await createTestRepository();
  await withMachines((network) => testAddedZones(t, network, repository.path));
});

/** Runs `pgraft init` and starts the first node. The output has the join tokens for two more. */
function initFirstNode(machine: DocMachine, flags = ""): Promise<string> {
  return machine.run(docBlock("docs/start/quick-start.md#first", { "10.0.0.1": `10.0.0.1 ${flags}` }));
}

/** Runs `pgraft ctl token join`. */
async function newToken(node: DocMachine): Promise<string> {
  return joinTokensIn(await node.retry(docBlock("docs/operate/maintenance.md#token"))).join();
}

/** Runs `pgraft init --join`, and starts the node. */
function join(machine: DocMachine, token: string, flags = ""): Promise<string> {
  return machine.run(docBlock("docs/operate/maintenance.md#grow", { TOKEN: `${token} ${flags}` }));
}

/** Expects a join to fail without writing any file, and returns its output. */
function failToJoin(machine: DocMachine, token: string, flags = ""): Promise<string> {
  return machine.run(`if pgraft init --join ${token} ${flags}; then exit 1; fi; test -z "$(ls /etc/pgraft)"`);
}

/** Waits until `via` sees the node `name` as unreachable or removed, and runs `pgraft init --replace` on a machine. */
async function replaceNode(name: string, { on, via }: { on: DocMachine; via: DocMachine }): Promise<string> {
  await via.retry(
    `{ pgraft ctl status || true; } | grep 'pgraft on ${name} is unreachable' || ! pgraft ctl node list | grep ${name}`,
  );
  return await on.run(docBlock("docs/runbooks/replace-node.md#replace", { TOKEN: await newToken(via), node2: name }));
}

/** Runs `pgraft ctl config set survive=zone`. */
function requireZoneSurvival(node: DocMachine): Promise<string> {
  return node.run(docBlock("docs/operate/zones-and-regions.md#survive"));
}

function untilHealthy(node: DocMachine, { standbys }: { standbys: number }): Promise<string> {
  return node.retry(`pgraft ctl health; test $(pgraft ctl status | grep -c '  streaming') = ${standbys}`);
}

/** Waits for a line `pgraft_cluster_…` in the node's Prometheus metrics. */
function untilMetric(node: DocMachine, pattern: string): Promise<string> {
  return node.retry(`${METRICS} | grep -Ex 'pgraft_cluster_${pattern}'`);
}

/** Repeats a command until its output has a line that matches `pattern`, and returns the whole output. */
function untilOutputHas(node: DocMachine, command: string, pattern: string): Promise<string> {
  return node.retry(`${command} | grep -B999 -A999 '${pattern}'`);
}

function editConfig(machine: DocMachine, sedScript: string): Promise<string> {
  return machine.run(`sed -i '${sedScript}' /etc/pgraft/pgraft.conf`);
}

async function restartWithEdit(machine: DocMachine, sedScript: string): Promise<void> {
  await editConfig(machine, sedScript);
  await machine.run("systemctl restart pgraft");
}

/** Gives a machine the connection string from `ctl dsn`, and returns a script that makes `sql` a psql that uses it. */
async function prepareClientMachine(machine: DocMachine, node: DocMachine): Promise<string> {
  await machine.run(`echo '${await node.run("cat /etc/pgraft/ca.crt")}' > /etc/pgraft/ca.crt
    echo '${await node.run("pgraft ctl dsn")}' > dsn`);
  return `export PGPASSWORD=${await node.run("cat /etc/pgraft/first_user.password")}; unset PGCONNECT_TIMEOUT
    sql() { psql "$(cat dsn)" -XAtq -v ON_ERROR_STOP=1 "$@"; }`;
}

/**
 * Opens each client's session, in which it will try to insert -1. When that session has failed, it reconnects until it
 * has inserted its ID, and writes the time into a file.
 */
async function startClients(machine: DocMachine, defineSql: string): Promise<void> {
  for (const { id, script } of CLIENTS) {
    const firstSession = `{ echo "select 'open';"; ${script}; echo 'insert into t values (-1);'; } | sql`;
    const reconnect = `until sql -c 'insert into t values (${id})'; do :; done`;
    await machine.run(`${defineSql}
      { ${firstSession} || ${reconnect}; date +%s%3N > wrote${id}; } > session${id} 2>&1 &`);
    await machine.retry(`grep -x open session${id}`);
  }
}

/** Waits until each client has written, and prints how long after the start of the outage that was. */
async function untilClientsHaveWritten(machine: DocMachine, outageStartMs: number): Promise<void> {
  for (const { id, name } of CLIENTS) {
    const wroteAtMs = Number(await machine.retry(`grep . wrote${id}`));
    print(`A client ${name} writes again after ${((wroteAtMs - outageStartMs) / 1000).toFixed(1)} s`);
  }
}
