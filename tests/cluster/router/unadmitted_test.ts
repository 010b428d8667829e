// PostgreSQL sees the address of a router (pgraft's proxy) instead of the client's, so pg_hba.conf must admit every
// router. The status warns of one that it does not admit, and suggests a command that adds the rule.
//
// The steps run in order, on simulated machines with their own addresses. `run()` executes a shell script on one, and
// `retry()` repeats a script until it succeeds.

import { assertMatch, assertNotMatch, assertRejects } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { canMakeNetworks } from "../../kits/nodes/mod.ts";

const START_PGRAFT = "systemctl enable --now pgraft";
/** How the warnings name the two routers. */
const REPLICA_ROUTER = "10.0.0.2 (node2)";
const STANDALONE_ROUTER = "router at 10.0.0.50";

interface Machines {
  /** Node 1, at 10.0.0.1. */
  readonly primary: DocMachine;
  /** Node 2, a read replica at 10.0.0.2. */
  readonly replica: DocMachine;
  /** The command that logs in through the router of the machine on which it runs. */
  readonly logIn: string;
}

/** Starts two nodes whose pg_hba.conf admits only the primary's own router. */
async function startCluster({ add }: DocNetwork): Promise<Machines> {
  const primary = await add("10.0.0.1");
  await primary.run(`pgraft init --yes --address 10.0.0.1; ${START_PGRAFT}`);

  const [joinToken] = present(/pgraft_join_\S+/.exec(await primary.retry("pgraft ctl token join")), "a token");
  const replica = await add("10.0.0.2");
  await replica.run(`pgraft init --join ${joinToken} --replica; ${START_PGRAFT}`);
  await primary.retry("pgraft ctl status | grep '^2 .*streaming'");

  // This replaces the rule that `pgraft init` has written.
  await primary.run("pgraft ctl config set hba.clients1='hostssl all all 10.0.0.1/32 scram-sha-256'");
  const password = await primary.run("cat /etc/pgraft/first_user.password");
  return { primary, replica, logIn: `PGPASSWORD='${password}' psql -h 127.0.0.1 -p 7432 -U app -c ''` };
}

/** Waits until the node's status mentions this text, and returns the status as a user sees it. */
function untilStatusMentions(node: DocMachine, text: string): Promise<string> {
  return node.retry(`pgraft ctl status --json | grep -F '${text}' > /dev/null; pgraft ctl status`);
}

/** Runs the command that the status suggests for a router, and waits until no warning (code `hba_router…`) is left. */
async function followSuggestion(node: DocMachine, router: string): Promise<void> {
  const status = await untilStatusMentions(node, router);
  const [command] = present(/pgraft ctl config hba add .*/.exec(status), status);
  await node.run(command);
  await node.retry("pgraft ctl status --json > /run/status; ! grep hba_router /run/status");
}

async function runReplicaSteps(t: Deno.TestContext, { primary, replica, logIn }: Machines): Promise<void> {
  await t.step("the status warns of a read replica's router", async () => {
    await untilStatusMentions(primary, REPLICA_ROUTER);
  });

  await t.step("a login through the replica's router is rejected", async () => {
    await assertRejects(() => replica.run(logIn), Error, "pg_hba.conf");
  });

  await t.step("the suggested command admits the replica's router", async () => {
    await followSuggestion(primary, REPLICA_ROUTER);

    await replica.retry(logIn);
  });
}

/** A standalone router runs on an application's host, here 10.0.0.50, and identifies itself with a token. */
async function runStandaloneSteps(t: Deno.TestContext, { add }: DocNetwork, machines: Machines): Promise<void> {
  const { primary, replica, logIn } = machines;
  const token = await primary.run("pgraft ctl token router web 2> /dev/null");
  const appHost = await add("10.0.0.50");
  const initOutput = await appHost.run(`echo ${token} | pgraft router init --dir /etc/router`);

  await t.step("the status does not list a standalone router that is set up but not started", async () => {
    const status = await primary.run("pgraft ctl status");

    assertNotMatch(status, /10\.0\.0\.50 +web/);
  });

  await t.step("even the replica's status warns of a started one, with its token's name", async () => {
    // `router init` prints the command in parentheses.
    const [startCommand] = present(/\(cd [^]*\)/.exec(initOutput), initOutput);
    await appHost.run(`${startCommand} >> /run/pgraft.log 2>&1 &`);

    const status = await untilStatusMentions(replica, STANDALONE_ROUTER);

    assertMatch(status, /10\.0\.0\.50\s+\(.*web/);
  });

  await t.step("the cluster does not count as healthy meanwhile", async () => {
    const status = await untilStatusMentions(primary, STANDALONE_ROUTER);

    assertNotMatch(status, /^Healthy/);
  });

  await t.step("a login through the standalone router is rejected", async () => {
    await assertRejects(() => appHost.run(logIn), Error, "pg_hba.conf");
  });

  await t.step("the suggested command admits the standalone router", async () => {
    await followSuggestion(primary, STANDALONE_ROUTER);

    await appHost.retry(logIn);
  });
}

Deno.test({
  name: `routers that no pg_hba rule admits (${MACHINES_NEED})`,
  ignore: !canMakeNetworks(),
  fn: (t) =>
    withMachines(async (network) => {
      const machines = await startCluster(network);
      await runReplicaSteps(t, machines);
      await runStandaloneSteps(t, network, machines);
    }),
});
