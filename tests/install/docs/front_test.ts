import { assertEquals, assertStringIncludes } from "@std/assert";
import { type DocMachine, MACHINES_NEED, withMachines } from "../../kits/docs/machines.ts";
import { docBlock } from "../../kits/docs/mod.ts";
import { canMakeNetworks, until } from "../../kits/nodes/mod.ts";
import { needing } from "../../kits/programs.ts";

const SHARED_ADDRESS = "10.0.0.100";

/** Runs a statement as the first user, on a router. */
function sqlAt(host: string, sql: string): string {
  return `PGCONNECT_TIMEOUT=3 psql 'host=${host} port=7432 user=app sslmode=require channel_binding=require' -Atc "${sql}"`;
}

function untilHolder(nodes: readonly DocMachine[]): Promise<DocMachine> {
  return until(async () => {
    const addresses = await Promise.all(nodes.map((one) => one.run("ip addr")));
    const [holder, other] = nodes.filter((_, at) => addresses[at]?.includes(SHARED_ADDRESS));
    return other ? null : holder ?? null;
  }, { what: "one node has the address", timeoutMs: 60_000 });
}

async function followsRouter(nodes: readonly DocMachine[], client: DocMachine): Promise<void> {
  for (const node of nodes) {
    await node.run(
      `cat > /etc/keepalived/keepalived.conf <<'EOF'\n${
        docBlock("docs/operate/router.md#keepalived")
      }EOF\nkeepalived --vrrp`,
    );
  }
  const write = (): Promise<string> => client.retry(sqlAt(SHARED_ADDRESS, "insert into t default values"));
  const first = await untilHolder(nodes);
  await write();
  await first.retry("pgraft ctl switchover --yes");
  await write();
  assertEquals(await untilHolder(nodes), first);

  await first.run("pgraft ctl node router drain");
  const second = await untilHolder(nodes.filter((one) => one !== first));
  await write();
  await first.run("pgraft ctl node router resume");

  // Clients and VRRP still reach this node, but Raft does not.
  await second.run(`nft 'add table ip cut; add chain ip cut out { type filter hook output priority 0; }
    add rule ip cut out tcp sport 7400 drop; add rule ip cut out tcp dport 7400 drop'`);
  await untilHolder(nodes.filter((one) => one !== second));
  await write();
  await second.run("nft delete table ip cut");
}

/** One session of `pgraft router` goes on while the three nodes are replaced by others. */
async function outlivesReplacement(
  nodes: readonly [DocMachine, ...DocMachine[]],
  client: DocMachine,
  join: (address: string, by: DocMachine) => Promise<DocMachine>,
): Promise<void> {
  await nodes[0].retry(docBlock("docs/operate/router.md#route-token"));
  await client.run(`umask 077; echo '${await nodes[0].run("cat router.token")}' > router.token
    echo '${await nodes[0].run("cat /etc/pgraft/ca.crt")}' > ca.crt
    setsid ${docBlock("docs/operate/router.md#alone").trim()} >> /run/pgraft.log 2>&1 &`);
  await client.retry(sqlAt("127.0.0.1", "select"));
  await client.run(
    `touch said; tail -f said | psql 'host=127.0.0.1 port=7432 user=app sslmode=require' -Atq > heard 2>&1 &`,
  );
  const ask = async (sql: string, lines: number): Promise<string> => {
    await client.run(`echo "${sql};" >> said`);
    return await client.retry(`test $(wc -l < heard) -ge ${lines}; tail -n +${lines} heard`);
  };
  assertEquals(await ask("select set_config('app.tenant', 'b', false)", 1), "b");
  for (const [at, old] of nodes.entries()) {
    const successor = await join(`10.0.0.${at + 4}`, old);
    await successor.retry(`pgraft ctl switchover --yes ${at + 4}`);
    await successor.retry(`pgraft ctl node remove ${at + 1} --yes`);
    await old.run("systemctl disable --now pgraft");
    assertEquals(await ask("select current_setting('app.tenant'), inet_server_addr()", at + 2), `b|10.0.0.${at + 4}`);
  }
}

const { name, ignore } = needing(
  `one address follows a working router, and a router that runs alone outlives all nodes (${MACHINES_NEED})`,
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
    await followsRouter(nodes, withPassword);
    await outlivesReplacement(nodes, withPassword, join);
  }));
