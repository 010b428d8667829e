import { roleName } from "../cluster/mod.ts";
import type { ReplicationLogin } from "../instance/mod.ts";
import type { WithPassword } from "./password_file.ts";

/**
 * The login for streaming, cloning and rewinding: the member's own role. During an upgrade from pgraft 0.1.0 the
 * shared role is used until the primary reports that it accepts the member's.
 */
export function loginOf(
  { options, password: { current } }: WithPassword,
): ReplicationLogin {
  const { ports, id } = options;
  const { replicationPassword } = ports.state();
  return replicationPassword === null || ports.isAdmitted(current.verifier)
    ? { replicationUser: roleName(id), replicationPassword: current.password }
    : { replicationPassword };
}
