/**
 * Tests a cluster whose nodes know each other by name, while DNS fails. The nodes run with their own resolv.conf, which
 * points to a name server in this process. Clients connect through routers: one in each node, and a standalone one.
 *
 * The steps of a test share its cluster, and run in order. Each failover begins a new "epoch", so that number counts
 * them.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { present } from "../../base/mod.ts";
import { allocatePorts } from "../kits/base/ports.ts";
import { makeAuthority } from "../kits/certificates/mod.ts";
import { until } from "../kits/nodes/mod.ts";
import { RUN_PGRAFT } from "../kits/nodes/program.ts";
import { startProcess } from "../kits/nodes/process.ts";
import { untilLogged } from "../kits/postgres/fault_kit.ts";
import { runCtl } from "../kits/postgres/live_ctl_kit.ts";
import { type PgCluster, type PgNode, withPgCluster } from "../kits/postgres/mod.ts";
import { CHANGE_TIMEOUT_MS, LONG_TIMEOUT_FLAGS } from "../kits/postgres/scenario_kit.ts";
import { connectPostgres, trustAuthority } from "../kits/postgres/wire.ts";
import { needing } from "../kits/programs.ts";
import { serveDns } from "../kits/base/dns.ts";
import { step } from "../kits/steps.ts";
import { AGENT } from "../wording/patterns/agent.ts";

const NAME_SERVER = "127.59.53.1";
/** Every node's name resolves to the first address before the outage, and to the new one after it. */
const FIRST_ADDRESS = "127.0.0.1";
const NEW_ADDRESS = "127.59.53.2";

const hostNameOf = (id: number): string => `node${id}.pgraft.test`;
const withHostName = (id: number, address: string): string => address.replace(FIRST_ADDRESS, hostNameOf(id));

type StartNameServer = () => Promise<AsyncDisposable>;

const OUTAGES: Record<string, StartNameServer> = {
  "resolves no names": () => serveDns(NAME_SERVER, () => []),
  "does not answer": async () => {
    const socket = createSocket("udp4");
    await once(socket.bind(53, NAME_SERVER), "listening");
    return { [Symbol.asyncDispose]: () => new Promise((resolve) => socket.close(resolve)) };
  },
};

/** The name server at `NAME_SERVER`, whose behavior can be replaced. */
class NameServer implements AsyncDisposable {
  #current: AsyncDisposable | undefined;

  async become(start: StartNameServer): Promise<void> {
    await this[Symbol.asyncDispose]();
    this.#current = await start();
  }

  resolveAllNamesTo(address: string): Promise<void> {
    return this.become(() => serveDns(NAME_SERVER, () => [address]));
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#current?.[Symbol.asyncDispose]();
    this.#current = undefined;
  }
}

for (const [outage, startBrokenNameServer] of Object.entries(OUTAGES)) {
  Deno.test(needing(`a cluster keeps working while DNS ${outage}`, "unshare"), async (t) => {
    await using cleanup = new AsyncDisposableStack();
    const command = await pgraftWithOwnResolver(cleanup);
    const dns = cleanup.use(new NameServer());
    await dns.resolveAllNamesTo(FIRST_ADDRESS);

    const options = { command, hostNameOf, advertise: withHostName, flags: LONG_TIMEOUT_FLAGS };
    await withPgCluster(options, async (cluster) => {
      const { primary: oldPrimary, epoch } = await cluster.settled();
      await oldPrimary.query("create table samples (id int); grant insert on samples to public");
      const [routerPort = 0] = allocatePorts(1);
      await using _router = await startRouter(cluster, command, routerPort);
      await untilEachRouterWrites(cluster, routerPort);
      await dns.become(startBrokenNameServer);

      await step(t, "the cluster fails over", async () => {
        await crashWithUnreplicatedWal(cluster);

        // This waits for a primary in a later epoch.
        await cluster.untilWritable(epoch, CHANGE_TIMEOUT_MS);
      });

      await step(t, "the old primary is rewound", async () => {
        // It crashed with WAL that no standby had received.
        await untilLogged(oldPrimary, AGENT.rewound);
        await cluster.settled();
      });

      await step(t, "the Raft leadership can be transferred", async () => {
        await cluster.transferLeadership(cluster.node(2).agent);
      });

      await step(t, "a standby is cloned again", async () => {
        await runCtl(cluster, `node reinit ${oldPrimary.id} --yes --timeout 3min`);

        await untilLogged(oldPrimary, AGENT.cloned);
      });

      await step(t, "every router finds the new primary", () => untilEachRouterWrites(cluster, routerPort));

      await step(t, "there is no second failover", async () => {
        // The one failover is that of the first step.
        assertEquals((await cluster.settled()).epoch, epoch + 1);
      });

      await step(t, "when DNS returns with new addresses, the standbys follow without a failover", async () => {
        forwardAllNodes(cluster, cleanup);

        await dns.resolveAllNamesTo(NEW_ADDRESS);

        for (const standby of await cluster.standbys()) await untilStreamingFromNewAddress(standby);
        assertEquals((await cluster.settled()).epoch, epoch + 1);
      });
    });
  });
}

/** Returns the command that runs pgraft in a mount namespace whose /etc/resolv.conf names the test's name server. */
async function pgraftWithOwnResolver(cleanup: AsyncDisposableStack): Promise<string[]> {
  const resolvConf = cleanup.adopt(await Deno.makeTempFile(), (path) => Deno.remove(path));
  await Deno.writeTextFile(resolvConf, `nameserver ${NAME_SERVER}\n`);
  await Deno.chmod(resolvConf, 0o644);
  const script = 'mount --bind "$0" /etc/resolv.conf; exec "$@"';
  return ["unshare", "--mount", "sh", "-ec", script, resolvConf, Deno.execPath(), ...RUN_PGRAFT];
}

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

async function untilEachRouterWrites(cluster: PgCluster, standalonePort: number): Promise<void> {
  const nodeRouters = cluster.routers();
  const standaloneRouter = { ...present(nodeRouters[0], "a router"), port: standalonePort };
  for (const address of [...nodeRouters, standaloneRouter]) {
    await until(async () => {
      using session = await connectPostgres({ address });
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

/** Makes PostgreSQL and Raft of each node reachable at the new address too. */
function forwardAllNodes({ nodes }: PgCluster, cleanup: AsyncDisposableStack): void {
  for (const { port, agent } of nodes) {
    const [_raftHost, raftPort] = agent.raft.split(":");
    cleanup.use(forward(port));
    cleanup.use(forward(Number(raftPort)));
  }
}

/** The standby must connect to the new address, but still verify the primary's certificate by name. */
async function untilStreamingFromNewAddress(standby: PgNode): Promise<void> {
  const expected = new RegExp(`host=node\\d.pgraft.test hostaddr=${NEW_ADDRESS} .*sslmode=verify-full`);
  await until(async () => {
    const { rows } = await standby.queryLocally("select conninfo from pg_stat_wal_receiver where status = 'streaming'");
    assertMatch(String(rows), expected);
  }, { what: "the standby streams from the new address" });
}
