/**
 * Plans the changes of users, databases and extensions. Objects that the manifest omits are never dropped.
 *
 * In the description of a change, `+` marks a new object and `~` an altered one.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { createScramVerifier } from "../../../pg/protocol/mod.ts";
import { compact } from "../../framework/text.ts";
import { addExtension } from "../data/extension.ts";
import type { CtlSession } from "../session.ts";
import type { Manifest } from "./manifest.ts";
import type { PlannedChange } from "./planned_change.ts";

/** Plans to create or alter every user, even an unchanged one: the API does not reveal whether a password differs. */
export async function planUsers(
  session: CtlSession,
  manifest: Manifest,
  passwords: ReadonlyMap<string, string>,
): Promise<PlannedChange[]> {
  const { client } = session;
  if (passwords.size === 0) return [];
  const { users } = await client.call("GET /v1/users");
  return Object.entries(manifest.users).map(([name, { superuser, createdb }]) => {
    const user = users.find((candidate) => candidate.name === name);
    // Reuse the salt, so that an unchanged password keeps its verifier. With a new verifier, the routers could not
    // move the user's open sessions to another server.
    const verifier = createScramVerifier(
      present(passwords.get(name), "a password"),
      user?.salt ? Uint8Array.fromBase64(user.salt) : undefined,
    );
    const body = { name, verifier, superuser, createdb, alter_only: user !== undefined };
    const differs = user === undefined || user.superuser !== superuser || user.createdb !== createdb;
    const description = compact([name, superuser && "superuser", createdb && "createdb"]).join(", ");
    const line = `${user ? "~" : "+"} user ${description}`;
    return {
      lines: differs ? [line] : [],
      createsObject: user === undefined,
      run: () => client.call("POST /v1/users", { body }),
    };
  });
}

/** Plans to create the missing databases, and to correct their owners. */
export async function planDatabases(session: CtlSession, manifest: Manifest): Promise<PlannedChange[]> {
  const { client } = session;
  const desired = Object.entries(manifest.databases);
  if (desired.length === 0) return [];

  const { databases } = await client.call("GET /v1/databases");
  const changes: PlannedChange[] = [];
  for (const [name, { owner }] of desired) {
    const existing = databases.find((database) => database.name === name);
    if (existing?.owner === owner) continue;
    changes.push({
      lines: [`${existing ? "~" : "+"} database ${name}, owned by ${owner}`],
      createsObject: existing === undefined,
      run: () => client.call("POST /v1/databases", { body: { name, owner, alter_only: existing !== undefined } }),
    });
  }
  return changes;
}

/** Plans to create the missing extensions. Their databases must exist already. */
export async function planExtensions(session: CtlSession, manifest: Manifest): Promise<PlannedChange[]> {
  const changes: PlannedChange[] = [];
  for (const [database, { extensions }] of Object.entries(manifest.databases)) {
    if (extensions.length === 0) continue;
    const current = await session.client.call("GET /v1/extensions", { database });
    for (const name of extensions) {
      const isInstalled = current.extensions.some((extension) =>
        extension.name === name && extension.installed !== null
      );
      if (isInstalled) continue;
      changes.push({
        lines: [`+ extension ${name} in ${database}`],
        // The user has confirmed the whole manifest, so a restart needs no further prompt.
        run: () => addExtension(session, { name, database, preload: false }, { yes: true, dryRun: false }),
      });
    }
  }
  return changes;
}
