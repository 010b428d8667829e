/**
 * Controls who may stream from the local server. Each member has its own replication role, so that a removed member can
 * be locked out (R18).
 *
 * @module
 */
import type { ReplicationRoles } from "../../instance/mod.ts";
import type { ServerParts } from "./parts.ts";

/** How long roles may take to be changed, and sessions under them to end. */
const LOGINS_TIMEOUT_MS = 5000;

/** Enables the members' replication roles and disconnects unwanted ones. */
export async function setReplicationRoles({ ctx, files }: ServerParts, members: ReplicationRoles): Promise<void> {
  const { pg, log } = ctx;
  // pg_hba.conf must admit the roles before the report says so.
  await files.reconcileLogin();
  const impostors = await pg.logins.setReplicationRoles(members, { timeoutMs: LOGINS_TIMEOUT_MS });
  for (const role of impostors) {
    log("error", "standby_impersonated", "Revoked REPLICATION from a role that impersonated a standby", {
      role,
      detail: "The replication connection was terminated.",
      hint: "See docs/operate/security.md.",
    });
  }
}
