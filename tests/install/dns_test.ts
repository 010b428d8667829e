/**
 * Tests a cluster whose nodes know each other by name, while DNS fails. The nodes run with their own resolv.conf, which
 * points to a name server in this process.
 *
 * @module
 */
import { assert, assertEquals, assertMatch } from "@std/assert";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { allocatePorts } from "../kits/base/ports.ts";
import { makeAuthority } from "../kits/certificates/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { RUN_PGRAFT } from "../kits/nodes/program.ts";
import { startProcess } from "../kits/nodes/process.ts";
import { untilLogged } from "../kits/postgres/fault_kit.ts";
import { runCtl } from "../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, withPgCluster } from "../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../kits/postgres/scenario_kit.ts";
import { connectPostgres, trustAuthority } from "../kits/postgres/wire.ts";
import { needing } from "../kits/programs.ts";
import { serveDns } from "../kits/base/dns.ts";
import { AGENT } from "../wording/patterns/agent.ts";

const NAME_SERVER = "127.59.53.1";
const FIRST_ADDRESS = "127.0.0.1";
const NEW_ADDRESS = "127.59.53.2";

const hostNameOf = (id: number): string => `node${id}.pgraft.test`;
const withHostName = (id: number, address: string): string => address.replace(FIRST_ADDRESS, hostNameOf(id));

const OUTAGES: Record<string, () => Promise<AsyncDisposable>> = {
  "resolves no names": () => serveDns(NAME_SERVER, () => []),
  "does not answer": async () => {
    const socket = createSocket("udp4");
    await once(socket.bind(53, NAME_SERVER), "listening");
    return { [Symbol.asyncDispose]: () => new Promise((resolve) => socket.close(resolve)) };
  },
};

/** Makes a port reachable at the new address. */
function forward(port: number): AsyncDisposable {
  const sockets: Socket[] = [];
  const server = createServer((client) => {
    const target = connect(port, FIRST_ADDRESS).on("error", () => client.destroy());
    client.on("error", () => target.destroy()).pipe(target).pipe(client);
    sockets.push(client, target);
  }).listen(port, NEW_ADDRESS);
  return {
    async [Symbol.asyncDispose](): Promise<void> {
      for (const socket of sockets) socket.destroy();
      await once(server.close(), "close");
    },
  };
}

/** Starts a standalone router that knows the nodes by name. */
async function startRouter(cluster: PgCluster, pgraft: readonly string[], port: number): Promise<AsyncDisposable> {
  const tokenFile = `${cluster.root}/router.token`;
  await Deno.writeTextFile(tokenFile, await runCtl(cluster, "token create edge --permission route"), { mode: 0o600 });
  const authority = await makeAuthority(cluster.root);
  const { cert, key } = await authority.issue("router");
  trustAuthority(await Deno.readTextFile(authority.ca));
  const [readOnly, health] = allocatePorts(2);
  const [command = "", ...args] = [
    ...pgraft,
    "router",
    `--api=${cluster.nodes.map(({ id, agent }) => `https://${withHostName(id, agent.api)}`)}`,
    `--token-file=${tokenFile}`,
    `--ca-file=${cluster.root}/node1/ca.crt`,
    `--tls-cert=${cert}`,
    `--tls-key=${key}`,
    `--read-write=${FIRST_ADDRESS}:${port}`,
    `--read-only=${FIRST_ADDRESS}:${readOnly}`,
    `--health=${FIRST_ADDRESS}:${health}`,
  ];
  return startProcess({ name: "router", command, args });
}

async function writeThroughRouters(cluster: PgCluster, standalonePort: number): Promise<void> {
  const [first] = cluster.routers();
  assert(first);
  for (const address of [...cluster.routers(), { ...first, port: standalonePort }]) {
    await until(async () => {
      using session = await connectPostgres({ address: address });
      return await session.query("insert into samples values (1)");
    }, { what: "each router accepts a write" });
  }
}

/** The standbys receive none of the primary's last WAL, so it must be rewound. */
async function crashWithUnreplicatedWal(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const { rows } = await primary.queryLocally("select pid from pg_stat_replication");
  for (const [pid] of rows) Deno.kill(Number(pid), "SIGSTOP");
  await primary.queryLocally("set synchronous_commit = local; insert into samples values (0)");
  primary.killPostmaster();
}

for (const [outage, startOutage] of Object.entries(OUTAGES)) {
  Deno.test(needing(`a cluster fails over, rewinds and clones while DNS ${outage}`, "unshare"), async () => {
    await using cleanup = new AsyncDisposableStack();
    const resolvConf = cleanup.adopt(await Deno.makeTempFile(), (path) => Deno.remove(path));
    await Deno.writeTextFile(resolvConf, `nameserver ${NAME_SERVER}\n`);
    await Deno.chmod(resolvConf, 0o644);
    const script = 'mount --bind "$0" /etc/resolv.conf; exec "$@"';
    const command = ["unshare", "--mount", "sh", "-ec", script, resolvConf, Deno.execPath(), ...RUN_PGRAFT];
    let dns = await serveDns(NAME_SERVER, () => [FIRST_ADDRESS]);
    cleanup.defer(async () => await dns[Symbol.asyncDispose]());

    await withPgCluster(
      { command, hostNameOf, advertise: withHostName, flags: LONG_TIMEOUT_FLAGS },
      async (cluster) => {
        const { primary, epoch } = await cluster.settled();
        await primary.query("create table samples (id int); grant insert on samples to public");
        const [routerPort = 0] = allocatePorts(1);
        await using _router = await startRouter(cluster, command, routerPort);
        await writeThroughRouters(cluster, routerPort);

        // A failover, a rewind and a clone all succeed during the outage.
        await dns[Symbol.asyncDispose]();
        dns = await startOutage();
        await crashWithUnreplicatedWal(cluster);
        await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);
        await untilLogged(primary, AGENT.rewound);
        await cluster.settled();

        await cluster.transferLeadership(cluster.node(2).agent);
        await runCtl(cluster, `node reinit ${primary.id} --yes --timeout 3min`);
        await untilLogged(primary, AGENT.cloned);
        await writeThroughRouters(cluster, routerPort);

        assertEquals((await cluster.settled()).epoch, epoch + 1);

        // When DNS returns with new addresses, the standbys follow without another failover.
        for (const { port, agent } of cluster.nodes) {
          cleanup.use(forward(port));
          const [_raftHost, raftPort] = agent.raft.split(":");
          cleanup.use(forward(Number(raftPort)));
        }
        await dns[Symbol.asyncDispose]();
        dns = await serveDns(NAME_SERVER, () => [NEW_ADDRESS]);

        for (const standby of await cluster.standbys()) {
          await until(async () => {
            const { rows } = await standby.queryLocally(
              "select conninfo from pg_stat_wal_receiver where status = 'streaming'",
            );
            assertMatch(
              String(rows),
              new RegExp(`host=node\\d.pgraft.test hostaddr=${NEW_ADDRESS} .*sslmode=verify-full`),
            );
          }, { what: "the standby streams from the new address" });
        }
        assertEquals((await cluster.settled()).epoch, epoch + 1);
      },
    );
  });
}
