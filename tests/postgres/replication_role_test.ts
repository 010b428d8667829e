import { assertEquals, assertMatch } from "@std/assert";
import {
  following,
  isStreaming,
  LIMIT_MS,
  type TestInstance,
  untilInstance,
  withKit,
} from "../kits/pg/instance/instance_kit.ts";
import { connectPostgres } from "../kits/postgres/mod.ts";
import { createScramVerifier } from "../../pg/protocol/mod.ts";
import type { ReplicationRoles } from "../../pg/instance/server/member_roles.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const [ONE, TWO] = ["pgraft_replication_1", "pgraft_replication_2"] as const;

/** What is said to a role that may not log in, or is no more. */
const OUT = /authentication failed|not permitted|no pg_hba.conf entry/;

/** These roles, each with its name as its password. */
function only(...names: readonly string[]): ReplicationRoles {
  return new Map(names.map((name) => [name, createScramVerifier(name)]));
}

/** What the server at a port says to somebody who asks for a file as pg_rewind does. */
async function askForFile({ port }: TestInstance, user: string, password: string): Promise<string> {
  try {
    using session = await connectPostgres({ place: { host: "127.0.0.1", port, user, password } });
    return String((await session.query("select length(pg_read_binary_file('global/pg_control')) > 0")).rows);
  } catch (error) {
    return String(error);
  }
}

Deno.test("each member streams and reads files as its own role, until it is excluded", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);
    await a.instance.query("alter role pgraft_replication login replication password 'opened'");
    await a.instance.logins.setReplicationRoles(only(ONE, TWO), LIMIT);
    // The group is closed again.
    assertMatch(await askForFile(a, "pgraft_replication", "opened"), OUT);
    const as = (name: string): Promise<boolean> =>
      b.instance.files.render({ ...following(a, "b"), replicationUser: name, replicationPassword: name });
    await as(TWO);
    await b.instance.reload();
    await untilInstance("b streams as its own role", () => isStreaming(b));
    assertEquals(await askForFile(a, TWO, TWO), "t");
    assertMatch(await askForFile(a, TWO, ONE), /authentication failed/);

    const seen = await a.instance.status.observe(LIMIT);
    assertEquals(seen.replicationUsers, [TWO]);
    assertEquals([...seen.replicationRoles.keys()].toSorted(), [ONE, TWO]);

    await a.instance.logins.setReplicationRoles(only(ONE), LIMIT);
    const after = await a.instance.status.observe(LIMIT);
    assertEquals([after.replication, after.replicationUsers], [[], []]);
    assertMatch(await askForFile(a, TWO, TWO), OUT);
  }));

Deno.test("a new password ends the sessions of the old one, and admits new logins", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a");
    await a.instance.logins.setReplicationRoles(only(ONE), LIMIT);
    const members = new Map([[ONE, createScramVerifier("another")]]);
    await a.instance.logins.setReplicationRoles(members, LIMIT);
    assertMatch(await askForFile(a, ONE, ONE), /authentication failed/);
    assertEquals(await askForFile(a, ONE, "another"), "t");
    const { replicationRoles } = await a.instance.status.observe(LIMIT);
    assertEquals(replicationRoles, members);
  }));

Deno.test("a removed role that owns objects is disabled too", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a");
    await a.instance.logins.setReplicationRoles(only(TWO), LIMIT);
    await a.instance.query(`create schema s authorization ${TWO}`);
    await a.instance.logins.setReplicationRoles(only(ONE), LIMIT);
    const { replicationRoles } = await a.instance.status.observe(LIMIT);
    assertEquals([...replicationRoles.keys()], [ONE]);
    assertMatch(await askForFile(a, TWO, TWO), OUT);
  }));

Deno.test("whoever has made a role with the name of a future member's gets none of its rights", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a");
    await a.instance.query(`create role maker createrole; set role maker;
      create role ${TWO}; grant ${TWO} to maker; reset role`);
    await a.instance.logins.setReplicationRoles(only(TWO), LIMIT);
    assertEquals(await askForFile(a, TWO, TWO), "t");
    const readers = await a.instance.query(
      `select rolname from pg_roles
       where not rolsuper and has_function_privilege(oid, 'pg_read_binary_file(text)', 'execute') and rolname !~ '^pgraft_replication'`,
    );
    assertEquals(readers, []);
  }));

Deno.test("a role that impersonates a member counts as no standby, and loses REPLICATION", () =>
  withKit(async (kit) => {
    const a = await kit.primary("a");
    const b = await kit.standby("b", a);
    const wanted = only(ONE, TWO);
    await a.instance.logins.setReplicationRoles(wanted, LIMIT);
    const streamAs = async (name: string): Promise<void> => {
      const { upstream, ...rest } = following(a, "b");
      await b.instance.files.render({
        ...rest,
        upstream: upstream && { ...upstream, applicationName: name },
        replicationUser: TWO,
        replicationPassword: TWO,
      });
      await b.instance.reload();
    };
    const seen = async (): Promise<[string[], readonly string[]]> => {
      const view = await a.instance.status.observe(LIMIT);
      return [view.replication.map(({ name }) => name), view.replicationUsers];
    };
    // PostgreSQL does not tell the cases of letters apart.
    for (const name of ["pgraft_1_0_1", "PGRAFT_1_0_1"]) {
      await streamAs(name);
      await untilInstance("it streams", async () => {
        const rows = await a.instance.query(
          `select pid from pg_stat_replication where application_name = '${name}' and state = 'streaming'`,
        );
        return rows.length > 0;
      });
      assertEquals(await seen(), [[], [TWO]]);
      assertEquals(await a.instance.logins.setReplicationRoles(wanted, LIMIT), [TWO]);
      await streamAs("pgraft_2_0_1");
      // While a connection with the false name is still there, the role loses its right again.
      await untilInstance("it streams as itself", async () => {
        const revoked = await a.instance.logins.setReplicationRoles(wanted, LIMIT);
        return revoked.length === 0 && (await seen())[0].includes("pgraft_2_0_1");
      });
    }
    assertEquals(await seen(), [["pgraft_2_0_1"], [TWO]]);
    assertEquals(await a.instance.logins.setReplicationRoles(wanted, LIMIT), []);
  }));
