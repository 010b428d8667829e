import { assertEquals, assertMatch } from "@std/assert";
import {
  following,
  isStreaming,
  LIMIT_MS,
  type TestInstance,
  waitUntil,
  withInstances,
} from "../kits/pg/instance/instance_kit.ts";
import { connectPostgres } from "../kits/postgres/mod.ts";
import { createScramVerifier } from "../../pg/protocol/mod.ts";
import type { ReplicationRoles } from "../../pg/instance/server/member_roles.ts";

const LIMIT = { timeoutMs: LIMIT_MS };
const [ROLE_1, ROLE_2] = ["pgraft_replication_1", "pgraft_replication_2"] as const;

/** The errors for a role that may not log in, or no longer exists. */
const LOGIN_REJECTED = /authentication failed|not permitted|no pg_hba.conf entry/;

/** These roles, each with its name as its password. */
function rolesNamed(...names: readonly string[]): ReplicationRoles {
  return new Map(names.map((name) => [name, createScramVerifier(name)]));
}

/** Reads a file as pg_rewind does. Returns "t" on success, and otherwise the error. */
async function readFileAs({ port }: TestInstance, user: string, password: string): Promise<string> {
  try {
    using session = await connectPostgres({ address: { host: "127.0.0.1", port, user, password } });
    return String((await session.query("select length(pg_read_binary_file('global/pg_control')) > 0")).rows);
  } catch (error) {
    return String(error);
  }
}

Deno.test("each member streams and reads files as its own role, until that role is removed", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    await primary.instance.query("alter role pgraft_replication login replication password 'opened'");
    await primary.instance.logins.setReplicationRoles(rolesNamed(ROLE_1, ROLE_2), LIMIT);

    // The group role has lost LOGIN again.
    assertMatch(await readFileAs(primary, "pgraft_replication", "opened"), LOGIN_REJECTED);

    const useRole = (name: string): Promise<boolean> =>
      standby.instance.files.render({ ...following(primary, "b"), replicationUser: name, replicationPassword: name });
    await useRole(ROLE_2);
    await standby.instance.reload();
    await waitUntil("b streams as its own role", () => isStreaming(standby));
    assertEquals(await readFileAs(primary, ROLE_2, ROLE_2), "t");
    assertMatch(await readFileAs(primary, ROLE_2, ROLE_1), /authentication failed/);

    const observed = await primary.instance.status.observe(LIMIT);
    assertEquals(observed.replicationUsers, [ROLE_2]);
    assertEquals([...observed.replicationRoles.keys()].toSorted(), [ROLE_1, ROLE_2]);

    await primary.instance.logins.setReplicationRoles(rolesNamed(ROLE_1), LIMIT);
    const after = await primary.instance.status.observe(LIMIT);
    assertEquals([after.replication, after.replicationUsers], [[], []]);
    assertMatch(await readFileAs(primary, ROLE_2, ROLE_2), LOGIN_REJECTED);
  }));

Deno.test("a new password replaces the old one", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await primary.instance.logins.setReplicationRoles(rolesNamed(ROLE_1), LIMIT);

    const members = new Map([[ROLE_1, createScramVerifier("another")]]);
    await primary.instance.logins.setReplicationRoles(members, LIMIT);

    assertMatch(await readFileAs(primary, ROLE_1, ROLE_1), /authentication failed/);
    assertEquals(await readFileAs(primary, ROLE_1, "another"), "t");
    const { replicationRoles } = await primary.instance.status.observe(LIMIT);
    assertEquals(replicationRoles, members);
  }));

Deno.test("a removed role that cannot be dropped, because it owns objects, is disabled", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await primary.instance.logins.setReplicationRoles(rolesNamed(ROLE_2), LIMIT);
    await primary.instance.query(`create schema s authorization ${ROLE_2}`);

    await primary.instance.logins.setReplicationRoles(rolesNamed(ROLE_1), LIMIT);
    const { replicationRoles } = await primary.instance.status.observe(LIMIT);
    assertEquals([...replicationRoles.keys()], [ROLE_1]);
    assertMatch(await readFileAs(primary, ROLE_2, ROLE_2), LOGIN_REJECTED);
  }));

Deno.test("a user who creates a role with a future member's name gains none of its privileges", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await primary.instance.query(`create role maker createrole; set role maker;
      create role ${ROLE_2}; grant ${ROLE_2} to maker; reset role`);

    await primary.instance.logins.setReplicationRoles(rolesNamed(ROLE_2), LIMIT);
    assertEquals(await readFileAs(primary, ROLE_2, ROLE_2), "t");
    const readers = await primary.instance.query(
      `select rolname from pg_roles
       where not rolsuper and has_function_privilege(oid, 'pg_read_binary_file(text)', 'execute') and rolname !~ '^pgraft_replication'`,
    );
    assertEquals(readers, []);
  }));

Deno.test("a role that impersonates a member counts as no standby, and loses REPLICATION", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    const wanted = rolesNamed(ROLE_1, ROLE_2);
    await primary.instance.logins.setReplicationRoles(wanted, LIMIT);
    const streamAs = async (name: string): Promise<void> => {
      const { upstream, ...rest } = following(primary, "b");
      await standby.instance.files.render({
        ...rest,
        upstream: upstream && { ...upstream, applicationName: name },
        replicationUser: ROLE_2,
        replicationPassword: ROLE_2,
      });
      await standby.instance.reload();
    };
    /** The application names that count as standbys, and the roles that are connected for replication. */
    const observed = async (): Promise<[string[], readonly string[]]> => {
      const view = await primary.instance.status.observe(LIMIT);
      return [view.replication.map(({ name }) => name), view.replicationUsers];
    };

    // PostgreSQL ignores case when it matches standby names. These names belong to node 1, but the role is node 2's.
    for (const name of ["pgraft_1_0_1", "PGRAFT_1_0_1"]) {
      await streamAs(name);
      await waitUntil("the impostor streams", async () => {
        const rows = await primary.instance.query(
          `select pid from pg_stat_replication where application_name = '${name}' and state = 'streaming'`,
        );
        return rows.length > 0;
      });
      assertEquals(await observed(), [[], [ROLE_2]]);
      // The result lists the roles that have lost REPLICATION.
      assertEquals(await primary.instance.logins.setReplicationRoles(wanted, LIMIT), [ROLE_2]);

      await streamAs("pgraft_2_0_1");
      // While a connection with the false name remains, the role loses REPLICATION again.
      await waitUntil("the standby streams under its own name", async () => {
        const revoked = await primary.instance.logins.setReplicationRoles(wanted, LIMIT);
        return revoked.length === 0 && (await observed())[0].includes("pgraft_2_0_1");
      });
    }

    assertEquals(await observed(), [["pgraft_2_0_1"], [ROLE_2]]);
    assertEquals(await primary.instance.logins.setReplicationRoles(wanted, LIMIT), []);
  }));
