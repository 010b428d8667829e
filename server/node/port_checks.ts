import { formatHostPort, type HostPort, messageOf } from "../../base/mod.ts";
import type { NodeConfig } from "../config/mod.ts";

/**
 * Checks that this node can bind all its ports, before anything is created. The listeners know only their addresses;
 * this check can name the setting to correct.
 *
 * @param config The node's configuration.
 * @throws {Error} When a port is taken, or an address is not this machine's.
 */
export function checkPortsAvailable(
  { raft, api, bridge, router }: NodeConfig,
): void {
  const addresses: [setting: string, place: HostPort | null][] = [
    ["listen in [raft]", raft.listen],
    ["listen in [api]", api.listen],
    ["listen in [bridge]", bridge.listen],
    ["read_write in [router]", router.readWrite],
    ["read_only in [router]", router.readOnly],
  ];
  for (const [setting, address] of addresses) {
    if (address !== null) tryToListen(setting, address);
  }
}

function tryToListen(setting: string, address: HostPort): void {
  try {
    Deno.listen({ hostname: address.host, port: address.port }).close();
  } catch (error) {
    const where = formatHostPort(address);
    throw new Error(
      error instanceof Deno.errors.AddrInUse
        ? `Port ${where} is taken by another process: stop that one, or set ${setting}`
        : `Can't listen at ${where}: ${messageOf(error)}; correct ${setting}`,
      { cause: error },
    );
  }
}
