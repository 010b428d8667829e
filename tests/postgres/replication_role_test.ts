/**
 * Tests `setReplicationRoles()`. Each member of a cluster streams and rewinds as its own role,
 * `pgraft_replication_<id>`, so that a removed member can be locked out. The group role `pgraft_replication` holds the
 * privileges, and must not log in. The steps of a test share its servers, and run in order.
 *
 * @module
 */
import { assertEquals, assertMatch, assertRejects } from "@std/assert";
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
const ROLE_1 = "pgraft_replication_1";
const ROLE_2 = "pgraft_replication_2";

/** The errors for a role that may not log in, or no longer exists. */
const LOGIN_REJECTED = /authentication failed|not permitted|no pg_hba.conf entry/;

/** These roles, each with its name as its password. */
function rolesNamed(...names: readonly string[]): ReplicationRoles {
  return new Map(names.map((name) => [name, createScramVerifier(name)]));
}

/** Calls `setReplicationRoles()`, which returns the roles from which it has revoked REPLICATION. */
function setRoles({ instance }: TestInstance, roles: ReplicationRoles): Promise<string[]> {
  return instance.logins.setReplicationRoles(roles, LIMIT);
}

function logIn({ port }: TestInstance, user: string, password = user): ReturnType<typeof connectPostgres> {
  return connectPostgres({ address: { host: "127.0.0.1", port, user, password } });
}

/** Asserts that a role can read the server's files, as pg_rewind does. */
async function assertReadsFiles(server: TestInstance, user: string, password = user): Promise<void> {
  using session = await logIn(server, user, password);
  const { rows } = await session.query("select length(pg_read_binary_file('global/pg_control')) > 0");
  assertEquals(rows, [["t"]]);
}

/** Returns the error of a login that must fail. */
async function loginErrorOf(server: TestInstance, user: string, password = user): Promise<string> {
  return String(await assertRejects(() => logIn(server, user, password)));
}

/** Makes the standby "b" connect with `ROLE_2`, under the given application_name. */
async function streamWithRole2(standby: TestInstance, primary: TestInstance, applicationName: string): Promise<void> {
  const { upstream, ...settings } = following(primary, "b");
  await standby.instance.files.render({
    ...settings,
    upstream: upstream && { ...upstream, applicationName },
    replicationUser: ROLE_2,
    replicationPassword: ROLE_2,
  });
  await standby.instance.reload();
}

/** The application names that pgraft counts as standbys, and the roles that are connected for replication. */
async function replicationOf({ instance }: TestInstance): Promise<{ standbys: string[]; roles: readonly string[] }> {
  const { replication, replicationUsers } = await instance.status.observe(LIMIT);
  return { standbys: replication.map(({ name }) => name), roles: replicationUsers };
}

Deno.test("the members' roles", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    await primary.instance.query("alter role pgraft_replication login replication password 'opened'");

    await setRoles(primary, rolesNamed(ROLE_1, ROLE_2));

    await t.step("exactly the wanted roles remain", async () => {
      const { replicationRoles } = await primary.instance.status.observe(LIMIT);

      assertEquals([...replicationRoles.keys()].toSorted(), [ROLE_1, ROLE_2]);
    });

    await t.step("the group role loses a LOGIN that it was given", async () => {
      assertMatch(await loginErrorOf(primary, "pgraft_replication", "opened"), LOGIN_REJECTED);
    });

    await t.step("a member streams as its own role", async () => {
      await streamWithRole2(standby, primary, "b");

      await waitUntil("the standby streams", () => isStreaming(standby));
      assertEquals((await replicationOf(primary)).roles, [ROLE_2]);
    });

    await t.step("a member reads files as its own role", async () => {
      await assertReadsFiles(primary, ROLE_2);
    });

    await t.step("another member's password is rejected", async () => {
      const passwordOfRole1 = ROLE_1;

      assertMatch(await loginErrorOf(primary, ROLE_2, passwordOfRole1), /authentication failed/);
    });

    await t.step("removing a role ends its streaming", async () => {
      await setRoles(primary, rolesNamed(ROLE_1));

      assertEquals(await replicationOf(primary), { standbys: [], roles: [] });
    });

    await t.step("the removed role cannot log in", async () => {
      assertMatch(await loginErrorOf(primary, ROLE_2), LOGIN_REJECTED);
    });
  }));

Deno.test("after a role's password is changed", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const oldRoles = rolesNamed(ROLE_1, ROLE_2);
    await setRoles(primary, oldRoles);
    using oldSession = await logIn(primary, ROLE_1);
    using otherSession = await logIn(primary, ROLE_2);
    const newRoles = new Map([...oldRoles, [ROLE_1, createScramVerifier("another")]]);

    await setRoles(primary, newRoles);

    await t.step("a session that logged in with the old password has ended", async () => {
      await assertRejects(() => oldSession.query("select"));
    });

    await t.step("a session of another role continues", async () => {
      await otherSession.query("select");
    });

    await t.step("the old password is rejected", async () => {
      // The old password is the role's name, which loginErrorOf() sends by default.
      assertMatch(await loginErrorOf(primary, ROLE_1), /authentication failed/);
    });

    await t.step("the new password is accepted", async () => {
      await assertReadsFiles(primary, ROLE_1, "another");
    });

    await t.step("the status has the new verifier", async () => {
      const { replicationRoles } = await primary.instance.status.observe(LIMIT);

      assertEquals(replicationRoles, newRoles);
    });
  }));

Deno.test("a removed role that cannot be dropped, because it owns objects, is disabled", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await setRoles(primary, rolesNamed(ROLE_2));
    await primary.instance.query(`create schema s authorization ${ROLE_2}`);

    await setRoles(primary, rolesNamed(ROLE_1));

    const { replicationRoles } = await primary.instance.status.observe(LIMIT);
    // ROLE_2 still exists, but no longer counts as a member's role.
    assertEquals([...replicationRoles.keys()], [ROLE_1]);
    assertMatch(await loginErrorOf(primary, ROLE_2), LOGIN_REJECTED);
  }));

Deno.test("a user who creates a role with a future member's name gains none of its privileges", () =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    await primary.instance.query(`create role maker createrole; set role maker;
      create role ${ROLE_2}; grant ${ROLE_2} to maker; reset role`);

    await setRoles(primary, rolesNamed(ROLE_2));

    await assertReadsFiles(primary, ROLE_2);
    const otherReaders = await primary.instance.query(
      `select rolname from pg_roles where not rolsuper and rolname !~ '^pgraft_replication'
         and has_function_privilege(oid, 'pg_read_binary_file(text)', 'execute')`,
    );
    assertEquals(otherReaders, []);
  }));

async function isStreamingAs({ instance }: TestInstance, applicationName: string): Promise<boolean> {
  const sql = "select from pg_stat_replication where application_name = $1 and state = 'streaming'";
  return (await instance.query(sql, [applicationName])).length > 0;
}

// A member's application_name begins with `pgraft_<id>_`. PostgreSQL identifies a synchronous standby by that name
// alone, ignoring case, so an impostor could confirm commits for another member.
Deno.test("if member 2 streams under a name of member 1", (t) =>
  withInstances(async (kit) => {
    const primary = await kit.primary("a");
    const standby = await kit.standby("b", primary);
    // Only the first number, the member's ID, matters here.
    const ownName = "pgraft_2_0_1";
    const roles = rolesNamed(ROLE_1, ROLE_2);
    await setRoles(primary, roles);

    for (const falseName of ["pgraft_1_0_1", "PGRAFT_1_0_1"]) {
      await t.step(`as ${falseName}, it does not count as a standby`, async () => {
        await streamWithRole2(standby, primary, falseName);
        await waitUntil("the impostor streams", () => isStreamingAs(primary, falseName));

        assertEquals(await replicationOf(primary), { standbys: [], roles: [ROLE_2] });
      });

      await t.step(`as ${falseName}, it loses REPLICATION`, async () => {
        const revoked = await setRoles(primary, roles);

        assertEquals(revoked, [ROLE_2]);
      });

      await t.step(`after ${falseName}, it may stream under its own name again`, async () => {
        await streamWithRole2(standby, primary, ownName);

        // Each call restores REPLICATION, but revokes it again while a connection with the false name remains.
        await waitUntil("the standby streams under its own name", async () => {
          const revoked = await setRoles(primary, roles);
          return revoked.length === 0 && (await replicationOf(primary)).standbys.includes(ownName);
        });
        assertEquals(await replicationOf(primary), { standbys: [ownName], roles: [ROLE_2] });
        assertEquals(await setRoles(primary, roles), []);
      });
    }
  }));
