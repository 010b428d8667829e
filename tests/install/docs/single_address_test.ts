/**
 * Follows docs/operate/router.md for two ways to give clients one address: keepalived on the nodes, and a standalone
 * router on the client's machine.
 *
 * @module
 */
import { assertEquals, assertStringIncludes } from "@std/assert";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks, until } from "../../kits/nodes/mod.ts";
import { needing } from "../../kits/programs.ts";

const SHARED_ADDRESS = "10.0.0.100";

/** Returns the command that runs a statement through a router, as the first user. */
function sqlAt(host: string, sql: string): string {
  return `PGCONNECT_TIMEOUT=3 psql 'host=${host} port=7432 user=app sslmode=require channel_binding=require' -Atc "${sql}"`;
}

/** Waits until exactly one of these nodes has the shared address, and returns it. */
function untilHolder(nodes: readonly DocMachine[]): Promise<DocMachine> {
  return until(async () => {
    const addresses = await Promise.all(nodes.map((node) => node.run("ip addr")));
    const [holder, other] = nodes.filter((_, index) => addresses[index]?.includes(SHARED_ADDRESS));
    return other ? null : holder ?? null;
  }, { what: "one node has the address", timeoutMs: 60_000 });
}

async function addressFollowsWorkingRouter(nodes: readonly DocMachine[], client: DocMachine): Promise<void> {
  const config = docBlock("docs/operate/router.md#keepalived");
  for (const node of nodes) {
    await node.run(`cat > /etc/keepalived/keepalived.conf <<'EOF'\n${config}EOF\nkeepalived --vrrp`);
  }

  const write = (): Promise<string> => client.retry(sqlAt(SHARED_ADDRESS, "insert into t default values"));
  const first = await untilHolder(nodes);
  await write();

  // A switchover does not move the address, but draining its router does.
  await first.retry("pgraft ctl switchover --yes");
  await write();
  assertEquals(await untilHolder(nodes), first);

  await first.run("pgraft ctl node router drain");
  const second = await untilHolder(nodes.filter((node) => node !== first));
  await write();
  await first.run("pgraft ctl node router resume");

  // Clients and VRRP still reach this node, but Raft does not.
  await second.run(`nft 'add table ip cut; add chain ip cut out { type filter hook output priority 0; }
    add rule ip cut out tcp sport 7400 drop; add rule ip cut out tcp dport 7400 drop'`);
  await untilHolder(nodes.filter((node) => node !== second));
  await write();
  await second.run("nft delete table ip cut");
}

/** One session through a standalone router survives the replacement of all three nodes. */
async function sessionSurvivesReplacement(
  nodes: readonly [DocMachine, ...DocMachine[]],
  client: DocMachine,
  join: (address: string, by: DocMachine) => Promise<DocMachine>,
): Promise<void> {
  await nodes[0].retry(docBlock("docs/operate/router.md#route-token"));
  await client.run(`umask 077; echo '${await nodes[0].run("cat router.token")}' > router.token
    echo '${await nodes[0].run("cat /etc/pgraft/ca.crt")}' > ca.crt
    setsid ${docBlock("docs/operate/router.md#alone").trim()} >> /run/pgraft.log 2>&1 &`);
  await client.retry(sqlAt("127.0.0.1", "select"));

  // Keep one psql session open. It reads statements from one file, and writes results to another.
  await client.run(
    `touch said; tail -f said | psql 'host=127.0.0.1 port=7432 user=app sslmode=require' -Atq > heard 2>&1 &`,
  );
  /** Sends a statement to that session, and returns its result, which is line `resultLine` of the output. */
  const queryInSession = async (sql: string, resultLine: number): Promise<string> => {
    await client.run(`echo "${sql};" >> said`);
    return await client.retry(`test $(wc -l < heard) -ge ${resultLine}; tail -n +${resultLine} heard`);
  };
  assertEquals(await queryInSession("select set_config('app.tenant', 'b', false)", 1), "b");

  for (const [index, old] of nodes.entries()) {
    const oldId = index + 1;
    const newId = index + 4;
    const successor = await join(`10.0.0.${newId}`, old);
    await successor.retry(`pgraft ctl switchover --yes ${newId}`);
    await successor.retry(`pgraft ctl node remove ${oldId} --yes`);
    await old.run("systemctl disable --now pgraft");

    const result = await queryInSession("select current_setting('app.tenant'), inet_server_addr()", index + 2);
    assertEquals(result, `b|10.0.0.${newId}`);
  }
}

const { name, ignore } = needing(
  `a shared address follows a working router, and a standalone router outlives all nodes (${MACHINES_NEED})`,
  "keepalived",
);

Deno.test(name, { ignore: ignore || !canMakeNetworks() }, () =>
  withMachines(async ({ add }) => {
    const start = async (machine: DocMachine, flags: string): Promise<DocMachine> => {
      await machine.run(`pgraft init --yes --api-listen 0.0.0.0:8008 ${flags}; systemctl enable --now pgraft`);
      await machine.retry("curl -fsk https://127.0.0.1:8008/readyz");
      return machine;
    };
    const join = async (address: string, by: DocMachine): Promise<DocMachine> => {
      const [token] = (await by.retry("pgraft ctl token join")).match(/pgraft_join_\S+/) ?? [];
      return await start(await add(address), `--join ${token}`);
    };

    const first = await start(await add("10.0.0.1"), "--address 10.0.0.1");
    const nodes = [first, await join("10.0.0.2", first), await join("10.0.0.3", first)] as const;

    const client = await add("10.0.0.50");
    const password = await first.run("cat /etc/pgraft/first_user.password");
    const withPassword: DocMachine = {
      ...client,
      run: (script) => client.run(`export PGPASSWORD='${password}'\n${script}`),
      retry: (script) => client.retry(`export PGPASSWORD='${password}'\n${script}`),
    };
    assertStringIncludes(await withPassword.retry(sqlAt("10.0.0.1", "create table t ()")), "CREATE");

    await addressFollowsWorkingRouter(nodes, withPassword);
    await sessionSurvivesReplacement(nodes, withPassword, join);
  }));
