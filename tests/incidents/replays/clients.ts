import { assert, assertEquals, assertNotEquals } from "@std/assert";
import postgres from "postgres";
import { connectPostgres, requestCancel, TEST_PASSWORD, type WireConnection } from "../../kits/postgres/mod.ts";
import { changeLinks, outcomeOf, restoreLinks, switchOver, tryLogin } from "../faults.ts";
import type { Replays } from "../replay.ts";
import { asPostgres, type Host, PORTS } from "../testbed/host.ts";
import { RECOVERY_TIMEOUT_MS, type Testbed, waitFor } from "../testbed/testbed.ts";

const TOO_MANY_CONNECTIONS = "53300";
const OUT_OF_MEMORY = "53200";
const PROGRAM_LIMIT_EXCEEDED = "54000";
const NOTIFY_CLIENTS = 60;
const POOL = { port: 6432, size: 3 };
/** Longer than any replay, so that a client's timeout cannot end the fault. */
const QUERY_TIMEOUT_MS = 600_000;
const LOAD = { rounds: 100, intervalMs: 200 };
const INSERT_ORDER = "insert into orders values (0)";
const LARGE_RESULT = { rows: 2_000_000, maxGrowthMegabytes: 64 };
/** The clients of each router. */
const STORM_CLIENTS = 100;

/** The URL of a host's router, for libpq's programs. */
function urlOf({ address }: Host): string {
  return `postgresql://app:${TEST_PASSWORD}@${address}:${PORTS.readWrite}/postgres`;
}

async function createOrders(testbed: Testbed): Promise<void> {
  await (await testbed.primary()).sql("create table orders (number int); grant all on orders to app");
}

async function countSessions(host: Host, condition: string): Promise<number> {
  return Number(await host.sql(`select count(*) from pg_stat_activity where ${condition}`));
}

/** Starts PgBouncer with its default timeouts in front of a host's router. */
async function startPgBouncer(host: Host): Promise<void> {
  await host.spawn(asPostgres(`
echo '"app" "${TEST_PASSWORD}"' >/tmp/userlist.txt
cat >/tmp/pgbouncer.ini <<END
[databases]
* = host=${host.address} port=${PORTS.readWrite}
[pgbouncer]
listen_addr = ${host.address}
listen_port = ${POOL.port}
auth_type = trust
auth_file = /tmp/userlist.txt
server_tls_sslmode = require
pool_mode = transaction
default_pool_size = ${POOL.size}
END
exec pgbouncer /tmp/pgbouncer.ini`));
}

export const REPLAYS: Replays = {
  "clients/connection-slots-exhausted": {
    run: async (scene) => {
      const { primary, observer } = scene;
      using sessions = new DisposableStack();
      const openUntilRejected = (connect: () => Promise<WireConnection>): Promise<string> =>
        outcomeOf(async () => {
          while (true) sessions.use(await connect());
        });
      await openUntilRejected(() => connectPostgres({ address: { ...primary.router, port: PORTS.postgres } }));
      await scene.verifyFault(
        "a superuser is rejected",
        async () => await openUntilRejected(() => primary.connect()) === TOO_MANY_CONNECTIONS,
      );
      for (let round = 0; round < LOAD.rounds; round++) {
        await scene.hold(LOAD.intervalMs);
        await openUntilRejected(() => primary.connect());
      }
      await observer.ledger.untilAcknowledged(6);
      await scene.expectFinding(/^connections node1:/);
    },
  },

  "clients/pgbouncer-dead-connections": {
    setUp: createOrders,
    run: async (scene) => {
      const { primary, standby } = scene;
      await startPgBouncer(standby);
      const connect = (): Promise<WireConnection> =>
        connectPostgres({ address: { ...standby.router, port: POOL.port } });
      using sessions = new DisposableStack();
      const queries: Promise<string>[] = [];
      while (queries.length < POOL.size) {
        const session = sessions.use(await waitFor("PgBouncer accepts a client", connect));
        queries.push(outcomeOf(() => session.query("select pg_sleep(30)", QUERY_TIMEOUT_MS)));
      }
      const isSleeping = "usename = 'app' and wait_event = 'PgSleep'";
      await waitFor("the whole pool is busy", async () => await countSessions(primary, isSleeping) === POOL.size);

      await primary.setConnected(false);
      await scene.verifyFault("the primary is unreachable", async () => await tryLogin(primary) === "timeout");
      await waitFor("a write through PgBouncer succeeds", async () => {
        using session = await connect();
        return await session.query(INSERT_ORDER);
      });
      await primary.setConnected(true);
      sessions.dispose();
      await Promise.all(queries);
    },
  },

  "clients/migration-lock-queue": {
    setUp: createOrders,
    run: async (scene) => {
      const { primary, standby } = scene;
      const countBlocked = (): Promise<number> => countSessions(primary, "wait_event = 'relation'");
      using reader = await connectPostgres({ address: primary.router });
      using writer = await connectPostgres({ address: standby.router });
      await reader.query("begin; table orders");
      const migration = outcomeOf(() => primary.sql("alter table orders add column note text"));
      await waitFor("the migration waits", countBlocked);
      const write = outcomeOf(() => writer.query(INSERT_ORDER, QUERY_TIMEOUT_MS));
      await scene.verifyFault("a write waits behind the migration", async () => await countBlocked() >= 2);
      await Promise.all([reader.query("select pg_sleep(20)", QUERY_TIMEOUT_MS), scene.expectFinding(/^locks node1:/)]);
      await reader.query("commit");
      assertEquals(await Promise.all([migration, write]), ["ok", "ok"]);
    },
  },

  "clients/subtransaction-overflow": {
    setUp: createOrders,
    run: async (scene) => {
      const { primary, standbys } = scene;
      using sessions = new DisposableStack();
      const connect = async (host: Host, port: number): Promise<WireConnection> =>
        sessions.use(await connectPostgres({ address: { ...host.router, port } }));
      const batch = await connect(primary, PORTS.readWrite);
      const insertInSubtransaction = `begin ${INSERT_ORDER}; exception when unique_violation then null; end`;
      await batch.query(`begin; do 'begin for i in 1..100000 loop ${insertInSubtransaction}; end loop; end'`);
      const hasOverflowed =
        "select bool_or(subxact_overflowed) from pg_stat_get_backend_idset() id, pg_stat_get_backend_subxact(id)";
      await scene.verifyFault("the cache overflows", async () => await primary.sql(hasOverflowed) === "t");

      const writer = await connect(primary, PORTS.readWrite);
      const readers = await Promise.all(standbys.map((host) => connect(host, PORTS.readOnly)));
      for (let round = 1; round <= LOAD.rounds; round++) {
        await writer.query(`begin; savepoint one; ${INSERT_ORDER}; commit`);
        await scene.hold(LOAD.intervalMs);
        for (const reader of readers) {
          await waitFor("a standby returns the committed rows", async () => {
            const { rows } = await reader.query("select count(*) from orders where pg_is_in_recovery()");
            return Number(rows[0]?.[0]) === round;
          });
        }
      }
      await scene.expectWrites();
      await batch.query("commit");
    },
  },

  "clients/notify-commit-contention": {
    setUp: createOrders,
    run: async (scene) => {
      const { testbed, primary } = scene;
      using sessions = new DisposableStack();
      const writers: WireConnection[] = [];
      while (writers.length < NOTIFY_CLIENTS) {
        writers.push(sessions.use(await connectPostgres({ address: primary.router })));
      }
      let isLoaded = true;
      const outcomes = writers.map((writer) =>
        outcomeOf(async () => {
          while (isLoaded) await writer.query(`${INSERT_ORDER}; notify orders`, QUERY_TIMEOUT_MS);
        })
      );
      const countWaiting =
        "select count(*) from pg_locks where classid = 'pg_database'::regclass and objid = 0 and not granted";
      await scene.verifyFault(
        "most commits wait for the lock",
        async () => Number(await primary.sql(countWaiting)) > NOTIFY_CLIENTS / 2,
      );
      await scene.hold();
      await scene.expectWrites();
      assertEquals((await testbed.primary()).name, primary.name);
      isLoaded = false;
      assertEquals(new Set(await Promise.all(outcomes)), new Set(["ok"]));
    },
  },

  "clients/lock-table-exhausted": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      using sessions = new DisposableStack();
      const runaway = sessions.use(await connectPostgres({ address: primary.router }));
      // Session-level locks outlive the error. Each repetition takes the entries that other sessions have released.
      const lockAll = "select count(pg_advisory_lock(id)) from (select generate_series(1, 10000000) as id) as ids";
      const fill = (): Promise<string> => outcomeOf(() => runaway.query(lockAll, QUERY_TIMEOUT_MS));
      await scene.verifyFault(
        "a login fails for lack of shared memory",
        async () => await fill() === OUT_OF_MEMORY && await tryLogin(primary) === OUT_OF_MEMORY,
      );
      for (let round = 0; round < LOAD.rounds; round++) {
        await scene.hold(LOAD.intervalMs);
        await fill();
      }
      sessions.dispose();
      await scene.expectWrites();
      assertEquals((await testbed.primary()).name, primary.name);
    },
  },

  "clients/pooler-outlives-switchover": {
    setUp: createOrders,
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      await startPgBouncer(primary);
      const connect = (): Promise<WireConnection> =>
        connectPostgres({ address: { ...primary.router, port: POOL.port } });
      using sessions = new DisposableStack();
      const clients: WireConnection[] = [];
      while (clients.length < POOL.size) {
        clients.push(sessions.use(await waitFor("PgBouncer accepts a client", connect)));
      }
      // The transactions overlap, so that they use every connection of the pool.
      const writeOnAll = async (): Promise<void> => {
        for (const client of clients) await client.query(`begin; ${INSERT_ORDER}`);
        for (const client of clients) await client.query("commit");
      };
      await writeOnAll();
      await scene.verifyFault(
        "the pool is idle on the primary",
        async () =>
          await countSessions(primary, "usename = 'app' and state = 'idle' and query = 'commit'") >= POOL.size,
      );
      await switchOver(testbed, standby);
      assertEquals(await primary.sql("select pg_is_in_recovery()"), "t");
      await writeOnAll();
      assertEquals(Number(await standby.sql("select count(*) from orders")), 2 * POOL.size);
    },
  },

  "clients/listener-outlives-primary": {
    run: async (scene) => {
      const { primary, standby } = scene;
      const sql = postgres({ ...standby.router, password: TEST_PASSWORD, database: "postgres", ssl: "require" });
      await using _driver = { [Symbol.asyncDispose]: () => sql.end({ timeout: 0 }) };
      const received = new Set<string>();
      await sql.listen("orders", (sender) => received.add(sender));
      const expectNotification = (host: Host): Promise<boolean> =>
        waitFor(`a notification from ${host.name} arrives`, async () => {
          await host.sql(`notify orders, '${host.name}'`);
          return received.has(host.name);
        });
      await expectNotification(primary);

      await primary.powerOff();
      await scene.verifyFault("the primary does not respond", async () => await tryLogin(primary) === "timeout");
      await expectNotification(await scene.expectNewPrimary());
      await primary.powerOn();
    },
  },

  "clients/commit-canceled-in-partition": {
    setUp: createOrders,
    run: async (scene) => {
      const { testbed, primary } = scene;
      using writer = await connectPostgres({ address: primary.router });
      using reader = await connectPostgres({ address: primary.router });
      const sleep = outcomeOf(() => writer.query("select pg_sleep(3600)", QUERY_TIMEOUT_MS));
      await waitFor("a statement runs", () => countSessions(primary, "wait_event = 'PgSleep'"));
      await requestCancel(primary.router, writer.cancelKey);
      assertEquals(await sleep, "57014", "the same request cancels an ordinary statement");

      await changeLinks(testbed, primary, { isCut: true });
      const commit = outcomeOf(() => writer.query(INSERT_ORDER, QUERY_TIMEOUT_MS));
      const isWaiting = `wait_event = 'SyncRep' and query = '${INSERT_ORDER}'`;
      await scene.verifyFault("the commit waits for a standby", () => countSessions(primary, isWaiting));
      const cancel = Promise.allSettled([requestCancel(primary.router, writer.cancelKey)]);

      await outcomeOf(async () => {
        // This ends when the old primary fences itself.
        for (let round = 0; round < 3 * LOAD.rounds; round++) {
          assertEquals((await reader.query("table orders")).rows, [], "the rows that another client sees");
          await scene.hold(LOAD.intervalMs);
        }
      });
      assertNotEquals(await commit, "ok");
      const successor = await scene.expectNewPrimary();
      assertEquals(await successor.sql("select count(*) from orders"), "0");
      await restoreLinks(testbed);
      // The router closes the connection of a cancel request once it has dealt with it.
      assertEquals(await cancel, [{ status: "fulfilled", value: undefined }]);
    },
  },

  "clients/lock-holder-vanishes": {
    setUp: createOrders,
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      const client = await testbed.addHost();
      await client.spawn(`{ echo 'begin; lock table orders;'; sleep infinity; } | psql ${urlOf(standby)}`);
      await waitFor("the client holds the lock", () => countSessions(primary, "state = 'idle in transaction'"));
      await client.powerOff();
      using writer = await connectPostgres({ address: primary.router });
      const write = outcomeOf(() => writer.query(INSERT_ORDER, RECOVERY_TIMEOUT_MS));
      await scene.verifyFault("a write waits for the lock", () => countSessions(primary, "wait_event = 'relation'"));
      assertEquals(await write, "ok");
    },
  },

  "clients/slow-reader-of-large-result": {
    run: async (scene) => {
      const { testbed, primary, standby } = scene;
      const readMegabytes = async (): Promise<number> =>
        Number(await standby.sh("awk '/RssAnon/ { print $2 / 1024 }' /proc/$(</run/pgraft.pid)/status"));
      const client = await testbed.addHost();
      const megabytesBefore = await readMegabytes();
      const copy = `copy (select generate_series(1, ${LARGE_RESULT.rows}), repeat('x', 1000)) to stdout`;
      await client.spawn(`psql ${urlOf(standby)} -c "${copy}" |
        { until [ -e /tmp/resume ]; do sleep 0.2; done; wc -l >/tmp/rows; }`);
      await scene.verifyFault("the server cannot send", () => countSessions(primary, "wait_event = 'ClientWrite'"));
      await scene.hold(30_000);
      const growth = await readMegabytes() - megabytesBefore;
      assert(growth < LARGE_RESULT.maxGrowthMegabytes, `pgraft has grown by ${growth} MB`);
      await client.sh("touch /tmp/resume");
      assertEquals(Number(await waitFor("the result ends", () => client.sh("cat /tmp/rows"))), LARGE_RESULT.rows);
    },
  },

  "clients/reconnect-storm": {
    run: async (scene) => {
      const { testbed, primary } = scene;
      const countLogins = async (): Promise<number> =>
        Number(await primary.sql("select sum(sessions) from pg_stat_database"));
      const client = await testbed.addHost();
      const loginsBefore = await countLogins();
      await client.sh("echo 'select 1' >/tmp/query.sql");
      const pgbench = `pgbench --no-vacuum --connect -c ${STORM_CLIENTS} -j ${STORM_CLIENTS} -T 5 -f /tmp/query.sql`;
      for (const host of testbed.nodes) {
        await client.spawn(`set +e; while true; do ${pgbench} ${urlOf(host)} &>/dev/null; done`);
      }
      await scene.verifyFault(
        "hundreds of clients have logged in",
        async () => await countLogins() - loginsBefore > 3 * STORM_CLIENTS,
      );
      await scene.hold(30_000);
      await client.kill();
      await scene.expectLogins(testbed.nodes);
    },
  },

  "clients/multixact-wraparound": {
    setUp: async (testbed) => {
      const primary = await testbed.primary();
      await primary.sql("create table accounts as select 1 as id; create table history (id int)");
    },
    run: async (scene) => {
      const { primary } = scene;
      // A row that a transaction and its subtransaction both lock needs a multixact.
      const lockRow = (): Promise<string> =>
        outcomeOf(() =>
          primary.sql("begin; select from accounts for share; savepoint s; update accounts set id = 1; commit")
        );
      using forgotten = await primary.connect();
      await forgotten.query("begin; lock table history in share mode");

      // Two billion multixacts would take days, so the age is forged. The vacuum makes the server compute its limit.
      const forged =
        "((select next_multixact_id::text::bigint from pg_control_checkpoint()) + (1::bigint << 31) + 2000000)";
      await primary.sql(`
        update pg_class set relminmxid = ${forged}::text::xid where relname = 'history';
        update pg_database set datminmxid = (${forged} - 1)::text::xid where datname = current_database()`);
      await primary.sql("vacuum accounts");
      await scene.verifyFault("new multixacts are refused", async () => await lockRow() === PROGRAM_LIMIT_EXCEEDED);

      await scene.handle(/^wraparound node1:.*multixact/, /old transactions.*vacuumdb/, async ({ command }) => {
        await forgotten.query("rollback");
        await primary.shAsPostgres(command);
      });
      await waitFor("the row can be locked", async () => await lockRow() === "ok");
    },
  },
};
