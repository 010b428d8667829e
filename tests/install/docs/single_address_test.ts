/**
 * Follows docs/operate/router.md for two ways to give clients one address. Each node has a connection router that leads
 * to the primary. With keepalived, the nodes share an address, which must be on a node whose router works.
 * Alternatively, a standalone router runs on the client's machine.
 *
 * `docBlock()` returns a code block of the documentation, with its example values replaced. A machine's `run()` throws
 * if any command fails, and its `retry()` repeats a script until it succeeds. The steps share the machines, and run in
 * order.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { type DocMachine, type DocNetwork, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks, until } from "../../kits/nodes/mod.ts";
import { needing } from "../../kits/programs.ts";
import { step } from "../../kits/steps.ts";

/** The virtual address in the guide's keepalived configuration. The node that has it is called the holder. */
const SHARED_ADDRESS = "10.0.0.100";

/** Drops a node's Raft traffic. Clients and keepalived still reach it. */
const CUT_RAFT = `nft 'add table ip cut; add chain ip cut out { type filter hook output priority 0; }
    add rule ip cut out tcp sport 7400 drop; add rule ip cut out tcp dport 7400 drop'`;
const REPAIR_RAFT = "nft delete table ip cut";

interface Fixture {
  readonly network: DocNetwork;
  /** The nodes 1 to 3, at 10.0.0.1 to 10.0.0.3. */
  readonly nodes: readonly [DocMachine, DocMachine, DocMachine];
  /** A machine without a node, whose scripts have the first user's password. */
  readonly client: DocMachine;
}

const { name, ignore } = needing(`clients reach the primary at one address (${MACHINES_NEED})`, "keepalived");

Deno.test(name, { ignore: ignore || !canMakeNetworks() }, async (t) => {
  await withMachines(async (network) => {
    const fixture = await setUp(network);

    await testKeepalived(t, fixture);
    await testStandaloneRouter(t, fixture);
  });
});

async function testKeepalived(t: Deno.TestContext, { nodes, client }: Fixture): Promise<void> {
  const untilSharedAddressWrites = (): Promise<string> =>
    client.retry(sqlAt(SHARED_ADDRESS, "insert into t default values"));
  const untilAddressLeaves = (holder: DocMachine): Promise<DocMachine> =>
    untilHolder(nodes.filter((node) => node !== holder));

  // This configuration gives up the address when the local router's health check fails.
  const config = docBlock("docs/operate/router.md#keepalived");
  for (const node of nodes) {
    await node.run(`cat > /etc/keepalived/keepalived.conf <<'EOF'\n${config}EOF\nkeepalived --vrrp`);
  }
  let holder = await untilHolder(nodes);

  await step(t, "the shared address accepts writes", async () => {
    await untilSharedAddressWrites();
  });

  await step(t, "the shared address stays on its node through a switchover", async () => {
    await holder.retry("pgraft ctl switchover --yes");

    await untilSharedAddressWrites();
    assertEquals(await untilHolder(nodes), holder);
  });

  await step(t, "the shared address leaves a node whose router is drained", async () => {
    const drained = holder;

    await drained.run("pgraft ctl node router drain");

    holder = await untilAddressLeaves(drained);
    await untilSharedAddressWrites();
    await drained.run("pgraft ctl node router resume");
  });

  await step(t, "the shared address leaves a node that is cut off from Raft", async () => {
    await holder.run(CUT_RAFT);

    await untilAddressLeaves(holder);
    await untilSharedAddressWrites();
    await holder.run(REPAIR_RAFT);
  });
}

async function testStandaloneRouter(t: Deno.TestContext, { network, nodes, client }: Fixture): Promise<void> {
  const [first] = nodes;

  await step(t, "a standalone router accepts sessions", async () => {
    // This writes a token that may only route to the file router.token.
    await first.retry(docBlock("docs/operate/router.md#route-token"));
    await client.run(`umask 077; echo '${await first.run("cat router.token")}' > router.token
    echo '${await first.run("cat /etc/pgraft/ca.crt")}' > ca.crt`);

    // This is `pgraft router`, with the addresses of nodes 1 and 2.
    await client.run(`setsid ${docBlock("docs/operate/router.md#alone").trim()} >> /run/pgraft.log 2>&1 &`);

    await client.retry(sqlAt("127.0.0.1", "select"));
  });

  const queryInSession = await openSession(client);

  await step(t, "a session through it can set a parameter", async () => {
    // set_config() returns the new value. With `false`, it lasts for the whole session.
    assertEquals(await queryInSession("select set_config('app.tenant', 'b', false)"), "b");
  });

  // The nodes 4 to 6 replace 1 to 3, so in the end none is left of those that the router was started with.
  for (const [index, oldNode] of nodes.entries()) {
    const oldId = index + 1;
    const newId = oldId + nodes.length;
    await step(t, `that session moves to node ${newId} with its parameter when node ${oldId} is replaced`, async () => {
      const newNode = await joinNode(network, `10.0.0.${newId}`, { via: oldNode });

      await newNode.retry(`pgraft ctl switchover --yes ${newId}`);
      await newNode.retry(`pgraft ctl node remove ${oldId} --yes`);
      await oldNode.run("systemctl disable --now pgraft");

      assertEquals(await queryInSession("select current_setting('app.tenant')"), "b");
      assertEquals(await queryInSession("select inet_server_addr()"), `10.0.0.${newId}`);
    });
  }
}

/** Returns the command that runs a statement through a router, as the first user. */
function sqlAt(host: string, sql: string): string {
  return `PGCONNECT_TIMEOUT=3 psql 'host=${host} port=7432 user=app sslmode=require channel_binding=require' -Atc "${sql}"`;
}

async function startNode({ add }: DocNetwork, address: string, initFlags: string): Promise<DocMachine> {
  const machine = await add(address);
  await machine.run(`pgraft init --yes --api-listen 0.0.0.0:8008 ${initFlags}; systemctl enable --now pgraft`);
  await machine.retry("curl -fsk https://127.0.0.1:8008/readyz");
  return machine;
}

async function joinNode(network: DocNetwork, address: string, { via }: { via: DocMachine }): Promise<DocMachine> {
  const printed = await via.retry("pgraft ctl token join");
  const token = /pgraft_join_\S+/.exec(printed)?.[0];
  return await startNode(network, address, `--join ${token}`);
}

function withPassword(machine: DocMachine, password: string): DocMachine {
  return {
    ...machine,
    run: (script) => machine.run(`export PGPASSWORD='${password}'\n${script}`),
    retry: (script) => machine.retry(`export PGPASSWORD='${password}'\n${script}`),
  };
}

/** Starts three nodes and a client, which creates the table `t`. */
async function setUp(network: DocNetwork): Promise<Fixture> {
  const first = await startNode(network, "10.0.0.1", "--address 10.0.0.1");
  const second = await joinNode(network, "10.0.0.2", { via: first });
  const third = await joinNode(network, "10.0.0.3", { via: first });

  const client = withPassword(await network.add("10.0.0.50"), await first.run("cat /etc/pgraft/first_user.password"));
  assertStringIncludes(await client.retry(sqlAt("10.0.0.1", "create table t ()")), "CREATE");
  return { network, nodes: [first, second, third], client };
}

/** Waits until exactly one of these nodes has the shared address, and returns it. */
function untilHolder(nodes: readonly DocMachine[]): Promise<DocMachine> {
  return until(async () => {
    const addresses = await Promise.all(nodes.map((node) => node.run("ip addr")));
    const holders = nodes.filter((_, index) => addresses[index]?.includes(SHARED_ADDRESS));
    return holders.length === 1 ? holders[0] ?? null : null;
  }, { what: "one node has the address", timeoutMs: 60_000 });
}

/**
 * Opens one psql session through the local router. Returns a function that runs a query with a one-line result in it.
 */
async function openSession(client: DocMachine): Promise<(sql: string) => Promise<string>> {
  const psql = "psql 'host=127.0.0.1 port=7432 user=app sslmode=require' -Atq";
  await client.run(`touch queries; tail -f queries | ${psql} > results 2>&1 &`);
  let resultLine = 0;
  return async (sql) => {
    resultLine += 1;
    await client.run(`echo "${sql};" >> queries`);
    return await client.retry(`test $(wc -l < results) -ge ${resultLine}; tail -n +${resultLine} results`);
  };
}
