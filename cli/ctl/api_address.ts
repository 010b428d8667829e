import {
  formatHostPort,
  type HostPort,
  parsedValue,
  parseHost,
  parseHostPort,
  type ValueType,
} from "../../base/mod.ts";

/** The address of a node's API: a TCP address or the path of a Unix socket. */
export type ApiAddress = {
  /** `host:port`. */
  readonly hostPort: string;
  /** Null if the address has no scheme. */
  readonly scheme: "http" | "https" | null;
} | { readonly socket: string };

/** The port of `[api] listen` by default. */
const DEFAULT_PORT = 8008;

function parseWithDefaultPort(text: string): HostPort | null {
  const host = parseHost(text);
  return host === null ? parseHostPort(text) : { host, port: DEFAULT_PORT };
}

function parseApi(text: string): ApiAddress | null {
  if (text.startsWith("/")) return { socket: text };
  const match = /^(?:(https?):\/\/)?([^/]+)\/?$/.exec(text);
  const address = parseWithDefaultPort(match?.[2] ?? "");
  if (match === null || address === null) return null;
  const [, scheme] = match;
  return {
    hostPort: formatHostPort(address),
    scheme: scheme === "http" || scheme === "https" ? scheme : null,
  };
}

/** Parses an API address. The default port is 8008. Text that starts with a slash is a socket path. */
export const API_ADDRESS_TYPE: ValueType<ApiAddress> = {
  placeholder: "HOST:PORT",
  allowed:
    "host:port, a URL or the path of a socket, such as 10.0.0.1:8008, https://[fd00::1]:8008 or /run/pgraft/api.sock",
  offer: "nothing",
  parse: (text) => parsedValue(parseApi(text)),
};
