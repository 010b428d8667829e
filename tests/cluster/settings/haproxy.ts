import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { present } from "../../../base/mod.ts";
import { freePort } from "../../kits/base/ports.ts";
import { startProcess, until } from "../../kits/nodes/mod.ts";
import {
  authorityFileOf,
  checkLedger,
  connectPostgres,
  LEDGER_TABLE,
  type PgCluster,
  type PgNode,
  startLedger,
} from "../../kits/postgres/mod.ts";
import { findProgram } from "../../kits/programs.ts";

const FAILOVERS = 2;

/** The checks that Patroni's users have, at a shorter interval. Without a path, HAProxy asks for `OPTIONS /`. */
function listener({ nodes }: PgCluster, port: number, check: string): string {
  const servers = nodes.map((node) =>
    `server n${node.id} 127.0.0.1:${node.port} check port ${
      node.agent.api.split(":")[1]
    } check-ssl verify required ca-file ${authorityFileOf(node.agent)}`
  );
  return [
    `listen l${port}`,
    `bind 127.0.0.1:${port}`,
    `option httpchk ${check}`,
    "http-check expect status 200",
    "timeout check 5s",
    "default-server inter 300ms fall 3 rise 2 on-marked-down shutdown-sessions",
    ...servers,
    "",
  ].join("\n");
}

/** Kills two primaries while a client writes through a real HAProxy. */
export async function failsOverBehindHaproxy(cluster: PgCluster): Promise<void> {
  const [writePort, readPort] = [freePort(), freePort()];
  const file = join(cluster.root, "haproxy.cfg");
  await Deno.writeTextFile(
    file,
    "global\nmaxconn 100\ndefaults\ntimeout connect 4s\ntimeout client 30m\ntimeout server 30m\n" +
      listener(cluster, writePort, "") + listener(cluster, readPort, "OPTIONS /replica?lag=16MB"),
  );

  await using _haproxy = startProcess({ name: "haproxy", command: findProgram("haproxy"), args: ["-db", "-f", file] });
  await (await cluster.settled()).primary.query(`create table if not exists ${LEDGER_TABLE} (writer int, number int)`);
  await using ledger = startLedger({ hosts: [{ host: "127.0.0.1", port: writePort }], everyMs: 20, connectMs: 5000 });

  for (let round = 0; round < FAILOVERS; round++) {
    await ledger.untilAcknowledged(10);
    const { primary } = await cluster.settled();
    await primary.kill();
    await ledger.untilAcknowledged(10);
    await until(async () => {
      using reader = await connectPostgres({ address: { host: "127.0.0.1", port: readPort } });
      return reader.parameters.get("in_hot_standby") === "on" || null;
    }, { what: "HAProxy routes readers to a standby" });
    primary.restart();
  }

  const { lost, twice } = await checkLedger(cluster, ledger);
  assertEquals([lost, twice], [[], []]);
}

async function untilStatuses(node: PgNode, expected: Readonly<Record<string, number>>): Promise<void> {
  await until(async () => {
    for (const [path, status] of Object.entries(expected)) {
      const response = await node.agent.client.fetchUnauthenticated(path);
      await response.text();
      assertEquals(response.status, status, path);
    }
  }, { what: `node ${node.id} passes the checks of its role` });
}

/** Changes the roles of the standbys, and requests each health check without a token. */
export async function answersRoleChecks(cluster: PgCluster): Promise<void> {
  const { primary } = await cluster.settled();
  const standbys = await cluster.standbys();
  const [standby, other] = [present(standbys[0], "a standby"), present(standbys[1], "a second standby")];

  await untilStatuses(primary, {
    "/?tag_x=1": 200,
    "/read-only-sync?lag=0": 200,
    "/read-only?tag_x=1": 503,
    "/quorum": 503,
  });
  await untilStatuses(standby, {
    "/": 503,
    "/quorum": 200,
    "/sync": 503,
    "/async": 503,
    "/replica?lag=x": 400,
    "/replica?replication_state=x": 503,
  });

  await standby.query("select pg_wal_replay_pause()");
  await primary.query("create table ballast as select generate_series(1, 50000)");
  await untilStatuses(standby, { "/replica?lag=1MB": 503, "/replica?lag=1GB": 200 });
  await standby.query("select pg_wal_replay_resume()");
  await untilStatuses(standby, { "/replica?lag=1048576": 200 });

  const setNosync = async (nosync: boolean): Promise<void> =>
    assertEquals((await standby.agent.client.request("PUT", `/v1/nodes/${standby.id}/tags`, { nosync })).kind, "ok");
  await setNosync(true);
  await untilStatuses(standby, { "/async?tag_nosync=True": 200, "/quorum": 503 });
  await untilStatuses(other, { "/sync": 200, "/quorum": 200, "/replica?tag_nosync=true": 503 });
  await setNosync(false);
  await untilStatuses(standby, { "/quorum": 200 });
}
