/**
 * The bridge's socket is named after a port, like PostgreSQL's sockets. The second port is used if PostgreSQL listens
 * on the first.
 */
export const BRIDGE_PORTS = [7434, 7435] as const;

/** The hint with which the bridge refuses a connection. It proves to the SQL caller that the call did not start. */
export const NOT_ADMITTED_HINT = "Nothing happened: try again";

/**
 * Returns the port in the name of the bridge's socket.
 *
 * @param port PostgreSQL's port.
 *
 * @example Usage
 * ```ts
 * import { bridgePort } from "./sql_socket.ts";
 *
 * if (bridgePort(5432) !== 7434) throw new Error("It is the first");
 * if (bridgePort(7434) !== 7435) throw new Error("It must not be PostgreSQL's own");
 * ```
 */
export function bridgePort(port: number): number {
  const [first, second] = BRIDGE_PORTS;
  return port === first ? second : first;
}
