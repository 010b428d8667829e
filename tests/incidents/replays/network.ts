import { assert, assertEquals, assertNotMatch } from "@std/assert";
import { pause, present, quoteShellWord, Scope, systemClock } from "../../../base/mod.ts";
import { connectPostgres, LEDGER_TABLE, TEST_PASSWORD } from "../../kits/postgres/mod.ts";
import {
  addFirewallRule,
  changeLinks,
  clearFirewall,
  crashWithDivergedWal,
  hasFirewallMatched,
  moveRaftLeader,
  outcomeOf,
  restoreLinks,
  suspendRewind,
  switchOver,
  tryLogin,
} from "../faults.ts";
import { note } from "../observer.ts";
import type { Replays, Scene } from "../replay.ts";
import { type Host, PORTS } from "../testbed/host.ts";
import { type Testbed, waitFor } from "../testbed/testbed.ts";

const PATH_MTU = 1100;
const LARGE_WRITE_TIMEOUT_MS = 5000;
/** Matches the first packet of a TCP connection. */
const NEW_CONNECTION = "tcp flags & (syn | ack) == syn";
/** Matches what PostgreSQL logs about a connection that ends uncleanly before its login. */
const CONNECTION_COMPLAINT = /SSL|startup packet|from client/;
const FLAPPING = { downMs: 7000, upMs: 1000 };
const APPLICATION_CONNECT_TIMEOUT_S = 5;
/** The default of `router.connect_timeout`. */
const ROUTER_CONNECT_TIMEOUT_MS = 2000;
const READER_LOGINS = 9;
/** One login a second, for long enough that every timeout of pgraft expires. */
const APPLICATION_LOGINS = { count: 30, everyMs: 1000 };

/** Boots an application's host with a standalone router, which first hears from `node` and so follows it. */
async function addApplicationHost(testbed: Testbed, node: Host): Promise<Host> {
  const host = await testbed.addHost();
  await testbed.addRouter(host, node);
  return host;
}

/** Opens a new session to the primary through the host's own router. Throws if that fails or takes too long. */
function logInAsApplication(host: Host): Promise<string> {
  const url = `postgresql://app@127.0.0.1:${PORTS.readWrite}/postgres` +
    `?target_session_attrs=read-write&connect_timeout=${APPLICATION_CONNECT_TIMEOUT_S}`;
  const query = `select count(*) from ${LEDGER_TABLE}`;
  return host.sh(`PGPASSWORD=${quoteShellWord(TEST_PASSWORD)} psql --no-psqlrc '${url}' -c '${query}'`);
}

/** Logs in through the read-only port of the host's own router. Returns the server's address, and the time taken. */
async function logInAsReader(host: Host): Promise<{ server: string; tookMs: number }> {
  const url = `postgresql://app@127.0.0.1:${PORTS.readOnly}/postgres?connect_timeout=${APPLICATION_CONNECT_TIMEOUT_S}`;
  const startedMs = performance.now();
  const server = await host.sh(
    `PGPASSWORD=${quoteShellWord(TEST_PASSWORD)} psql --no-psqlrc '${url}' -Atc 'select inet_server_addr()'`,
  );
  return { server, tookMs: performance.now() - startedMs };
}

function verifyDrops(scene: Scene): Promise<void> {
  const { network } = scene.testbed;
  return scene.verifyFault("packets are dropped", async () => (await network.dropped()).some((count) => count > 0));
}

/** Commits through the router of a host. Both the statement and its WAL record need full-size packets. */
async function writeLargeRecord(host: Host): Promise<true> {
  using session = await connectPostgres({ address: host.router });
  const payload = "x".repeat(8 * PATH_MTU);
  await session.query(`select pg_logical_emit_message(true, 'load', '${payload}')`, LARGE_WRITE_TIMEOUT_MS);
  return true;
}

/** Expects the status to blame only the primary for the failing connections, and runs the switchover that it names. */
async function handleFailingConnections(scene: Scene): Promise<void> {
  const { testbed, primary, standby, standbys } = scene;
  await scene.verifyFault("new connections time out", async () => await tryLogin(primary) === "timeout");
  // The fault outlasts `failover_timeout`, and the time after which the status must not say "Healthy".
  await scene.hold(20_000);
  const cause = new RegExp(`^primary_connections node1:.*node2, node3.*${primary.address}`);
  await scene.handle(cause, /pgraft ctl switchover$/, async ({ command }) => {
    for (const host of testbed.nodes) {
      const blamed = (await host.status())?.findings.filter(({ code }) => code === "server");
      assertEquals(blamed, [], `the servers that ${host.name} calls unhealthy`);
    }
    assertEquals(await Promise.all(standbys.map(isRouterReady)), [false, false]);
    await standby.sh(`${command} --yes`);
  });
  await scene.expectLogins(standbys);
  await waitFor("the routers are ready", async () => (await Promise.all(standbys.map(isRouterReady))).every(Boolean));
  await scene.expectWrites();
  await clearFirewall(primary);
}

function isRouterReady(host: Host): Promise<boolean> {
  return host.get("/readyz/router").then(() => true, () => false);
}

/** Disconnects and reconnects a host until the result is disposed of. */
function flapLink(host: Host): AsyncDisposable {
  const scope = new Scope();
  scope.spawn(async (signal) => {
    while (!signal.aborted) {
      await host.setConnected(false);
      await pause(systemClock(), FLAPPING.downMs, signal);
      await host.setConnected(true);
      await pause(systemClock(), FLAPPING.upMs, signal);
    }
  });
  return { [Symbol.asyncDispose]: () => scope.close() };
}

export const REPLAYS: Replays = {
  "network/short-network-outage": {
    run: async (scene) => {
      await scene.testbed.network.change(() => true, { isCut: true });
      await scene.hold(5000);
      await restoreLinks(scene.testbed);
      await verifyDrops(scene);
      await scene.hold();
    },
  },

  "network/packet-loss": {
    run: async (scene) => {
      await scene.testbed.network.change(() => true, { lossPercent: 5 });
      await verifyDrops(scene);
      await scene.hold(30_000);
      await scene.expectWrites();
      await restoreLinks(scene.testbed);
    },
  },

  "network/ipv6-only-network": {
    addressing: "ipv6",
    run: async (scene) => {
      const sql = "select count(*) from pg_stat_replication where family(client_addr) = 6";
      await scene.verifyFault("replication uses IPv6", async () => await scene.primary.sql(sql) === "2");
      const second = await switchOver(scene.testbed);
      await second.kill();
      await scene.expectNewPrimary(second);
      await second.powerOn();
    },
  },

  "network/five-second-latency": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await testbed.network.change((from, to) => from === primary.id && to <= testbed.nodes.size, { delayMs: 5000 });
      const connect = `: </dev/tcp/${primary.address}/${PORTS.api}; echo $SECONDS`;
      await scene.verifyFault("a connection takes 5 s", async () => Number(await standby.sh(connect)) >= 5);
      await scene.hold(30_000);
      await scene.expectWrites();
      await restoreLinks(testbed);
    },
  },

  "network/stale-zone-returns": {
    run: async (scene) => {
      await changeLinks(scene.testbed, scene.primary, { isCut: true });
      await verifyDrops(scene);
      const successor = await scene.expectNewPrimary();
      using session = await connectPostgres({ address: successor.router });
      await restoreLinks(scene.testbed);
      await scene.testbed.untilHealthy();
      await session.query("select 1");
    },
  },

  "network/partial-partition": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await moveRaftLeader(testbed, standby);
      const pair = [primary.id, standby.id];
      await testbed.network.change((from, to) => pair.includes(from) && pair.includes(to), { isCut: true });
      await verifyDrops(scene);
      await scene.hold(30_000);
      await scene.expectWrites();
      await restoreLinks(testbed);
    },
  },

  "network/postgres-port-blocked": {
    run: async (scene) => {
      await addFirewallRule(scene.primary, `tcp dport ${PORTS.postgres}`, "reject");
      await scene.verifyFault("the firewall rejects packets", () => hasFirewallMatched(scene.primary));
      await scene.expectNewPrimary();
      await clearFirewall(scene.primary);
    },
  },

  "network/consensus-port-blocked": {
    run: async (scene) => {
      for (const port of ["sport", "dport"]) await addFirewallRule(scene.primary, `tcp ${port} ${PORTS.raft}`);
      await scene.verifyFault("the firewall drops packets", () => hasFirewallMatched(scene.primary));
      await scene.hold(30_000);
      await scene.expectWrites();
      await clearFirewall(scene.primary);
    },
  },

  "network/rewind-connection-lost": {
    run: async (scene) => {
      const { primary } = scene;
      await crashWithDivergedWal(scene);
      const successor = await scene.expectNewPrimary();
      await suspendRewind(primary, successor);
      await addFirewallRule(
        successor,
        `ip saddr ${primary.address} tcp dport ${PORTS.postgres}`,
        "reject with tcp reset",
      );
      await primary.sh("pkill -CONT -x pg_rewind");
      await scene.verifyFault(
        "pg_rewind loses its connection",
        async () => await hasFirewallMatched(successor) && primary.processes(/pg_rewind/).length === 0,
      );
      assert(!primary.log().includes("code=rewind_completed"));
      await scene.expectWrites();
      await clearFirewall(successor);
    },
  },

  "network/silently-dropped-connections": {
    run: async (scene) => {
      const { primary, standbys } = scene;
      const ports = await primary.sql("select string_agg(distinct client_port::text, ', ') from pg_stat_replication");
      await addFirewallRule(primary, `tcp sport { ${ports} } tcp dport ${PORTS.postgres}`);
      for (const standby of standbys) {
        await addFirewallRule(standby, `tcp dport { ${ports} } tcp sport ${PORTS.postgres}`);
      }
      await scene.verifyFault("the firewall drops packets", () => hasFirewallMatched(scene.standby));
    },
  },

  "network/boot-before-network": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await standby.sh("systemctl stop pgraft");
      await standby.kill();
      await standby.boot();
      await standby.sh("ip -4 addr flush dev eth0; systemctl start pgraft");
      const connect = `: </dev/tcp/${primary.address}/${PORTS.api}`;
      await scene.verifyFault(
        "the host has no network",
        async () => (await standby.trySh(connect)).stderr.includes("Network is unreachable"),
      );
      await scene.hold(20_000);
      await standby.sh(`ip addr add ${standby.address}/24 dev eth0`);
      await testbed.untilHealthy();
      assertEquals((await switchOver(testbed, standby)).name, standby.name);
    },
  },

  "network/mtu-black-hole": {
    run: async (scene) => {
      const { testbed, primary, standby, standbys } = scene;
      await writeLargeRecord(primary);
      for (const host of standbys) {
        await addFirewallRule(host, `ip saddr ${primary.address} meta length > ${PATH_MTU}`);
        await addFirewallRule(primary, `ip saddr ${host.address} meta length > ${PATH_MTU}`);
      }
      await outcomeOf(() => writeLargeRecord(primary));
      await scene.verifyFault("only large packets are dropped", async () => {
        await standby.sh(`timeout 3 bash -c ': </dev/tcp/${primary.address}/${PORTS.api}'`);
        return await hasFirewallMatched(standby);
      });
      await waitFor("a large write succeeds", () => Promise.any(testbed.hosts.map(writeLargeRecord)));
      await scene.expectWrites();
      for (const host of testbed.nodes) await clearFirewall(host);
    },
  },

  "network/new-connections-dropped": {
    run: async (scene) => {
      await addFirewallRule(scene.primary, `iif != lo tcp dport ${PORTS.postgres} ${NEW_CONNECTION}`);
      await handleFailingConnections(scene);
    },
  },

  "network/connection-tracking-full": {
    run: async (scene) => {
      for (const hook of ["input", "output"] as const) {
        await addFirewallRule(scene.primary, NEW_CONNECTION, "drop", hook);
      }
      await handleFailingConnections(scene);
    },
  },

  "network/flapping-link": {
    run: async (scene) => {
      const { primary, standby, standbys } = scene;
      await using _flapping = flapLink(primary);
      await scene.verifyFault("the primary is unreachable", async () => await tryLogin(primary) === "timeout");
      // TCP's backoff eventually misses a moment in which the link is up, and the longer silence causes a failover.
      await scene.hold(10_000);
      await scene.handle(
        /^primary_intermittent node1:/,
        /pgraft ctl failover$/,
        ({ command }) => standby.sh(`${command} --yes`),
      );
      await scene.expectNewPrimary();
      await scene.expectLogins(standbys);
    },
  },

  "network/ephemeral-ports-exhausted": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      const reservedPorts = "/proc/sys/net/ipv4/ip_local_reserved_ports";
      await standby.sh(`echo 1024-65535 >${reservedPorts}`);
      const connect = `: </dev/tcp/${primary.address}/${PORTS.api}`;
      await scene.verifyFault(
        "no port is free",
        async () => (await standby.trySh(connect)).stderr.includes("Cannot assign requested address"),
      );
      await scene.hold(30_000);
      await scene.expectWrites();
      assert((await testbed.status()).findings.some(({ severity }) => severity === "problem"), "a problem is reported");
      await standby.sh(`echo >${reservedPorts}`);
      await scene.expectLogins([standby]);
    },
  },

  "network/replica-port-blocked": {
    size: 4,
    initFlags: (host) => host.id === 4 ? "--replica" : "",
    run: async (scene) => {
      const { testbed, standby } = scene;
      const replica = present(scene.standbys[2], "the replica");
      const application = await addApplicationHost(testbed, standby);
      const serverLog = replica.serverLog();

      await addFirewallRule(replica, `iif != lo tcp dport ${PORTS.postgres}`);
      await scene.verifyFault("new connections time out", async () => await tryLogin(replica) === "timeout");

      const slowLogins: number[] = [];
      for (const host of [standby, application]) {
        let count = 0;
        for (let login = 0; login < READER_LOGINS; login++) {
          if ((await logInAsReader(host)).tookMs >= ROUTER_CONNECT_TIMEOUT_MS) count += 1;
        }
        note(`${count} of ${READER_LOGINS} read-only logins through the router on ${host.name} waited`);
        slowLogins.push(count);
      }
      assertEquals(slowLogins, [1, 1], "the logins that waited");

      // These clients give up before the router would.
      const url = `postgresql://app@127.0.0.1:${PORTS.readOnly}/postgres`;
      const impatientLogin = `PGPASSWORD=${quoteShellWord(TEST_PASSWORD)} timeout 1.5 psql --no-psqlrc '${url}' -c ''`;
      let failures = 0;
      for (let login = 0; login < READER_LOGINS; login++) {
        if ((await scene.otherStandby.trySh(impatientLogin)).code !== 0) failures += 1;
      }
      assertEquals(failures, 1, "the impatient logins that failed");

      await scene.expectFinding(
        new RegExp(`^router_standby_unreachable cluster: ${replica.name} `),
        new RegExp(`router on ${standby.name}`),
        new RegExp(`${application.address} \\(token web\\)`),
      );

      await clearFirewall(replica);
      for (const host of [standby, application]) {
        await waitFor("the replica gets readers", async () => (await logInAsReader(host)).server === replica.address);
      }
      note("The replica gets readers again");
      await waitFor("the warning has ended", async () => {
        const { findings } = await testbed.status();
        return findings.every(({ code }) => code !== "router_standby_unreachable");
      });
      assertNotMatch(replica.serverLog().slice(serverLog.length), CONNECTION_COMPLAINT);
    },
  },

  "network/switchover-target-blocked": {
    size: 4,
    initFlags: (host) => host.id === 4 ? "--replica" : "",
    run: async (scene) => {
      const { testbed, standby, otherStandby } = scene;
      const replica = present(scene.standbys[2], "the replica");
      const application = await addApplicationHost(testbed, standby);
      const serverLog = otherStandby.serverLog();

      await addFirewallRule(
        standby,
        `ip saddr { ${replica.address}, ${application.address} } tcp dport ${PORTS.postgres}`,
      );
      const dryRun = await testbed.ctl(`switchover ${standby.name} --dry-run`);
      note(dryRun);
      await scene.verifyFault("the firewall drops packets", () => hasFirewallMatched(standby));

      assertEquals(dryRun.match(/(?<=^The ).*(?= cannot connect to )/gm)?.sort(), [
        `router on ${replica.name}`,
        `standalone router at ${application.address} (token web)`,
      ]);
      assertNotMatch(await testbed.ctl(`switchover ${otherStandby.name} --dry-run`), /connect to/);
      assertNotMatch(otherStandby.serverLog().slice(serverLog.length), CONNECTION_COMPLAINT);

      await testbed.ctl(`switchover ${standby.name} --yes`);
      assertEquals((await testbed.primary()).name, standby.name);
      await clearFirewall(standby);
      await waitFor("the application can log in", () => logInAsApplication(application));
    },
  },

  "network/half-broken-follower": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await moveRaftLeader(testbed, primary);
      const { term } = await testbed.status();
      await addFirewallRule(standby, `tcp dport ${PORTS.raft}`);
      await addFirewallRule(standby, `tcp dport ${PORTS.raft} numgen random mod 2 == 0`, "drop", "output");
      await scene.verifyFault("the firewall drops packets", () => hasFirewallMatched(standby));
      await scene.hold(40_000);
      await scene.expectWrites();
      await clearFirewall(standby);
      await testbed.untilHealthy();
      assertEquals((await testbed.status()).term, term, "the Raft term");
    },
  },

  "network/unheard-follower": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await moveRaftLeader(testbed, primary);
      // A node sends on the connections that its peers open, and receives on its own.
      await addFirewallRule(standby, `tcp dport ${PORTS.raft}`);
      await scene.verifyFault("the firewall drops packets", () => hasFirewallMatched(standby));
      await scene.hold(30_000);
      await scene.expectFinding(new RegExp(`^router_failing ${standby.name}:.*cannot reach a quorum`));
      await scene.expectWrites();
      await clearFirewall(standby);
      await scene.expectLogins([standby]);
    },
  },

  "network/router-follows-unheard-node": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await moveRaftLeader(testbed, primary);
      const application = await addApplicationHost(testbed, standby);

      await addFirewallRule(standby, `tcp dport ${PORTS.raft}`);
      await scene.verifyFault("the firewall drops packets", () => hasFirewallMatched(standby));

      let slowestMs = 0;
      for (let login = 0; login < APPLICATION_LOGINS.count; login++) {
        const startedMs = performance.now();
        await logInAsApplication(application);
        slowestMs = Math.max(slowestMs, performance.now() - startedMs);
        await scene.hold(APPLICATION_LOGINS.everyMs);
      }
      note(`The slowest login through the application's router took ${Math.round(slowestMs)} ms`);

      await clearFirewall(standby);
      await scene.expectLogins([standby]);
    },
  },
};
