import { systemClock } from "../../../../base/mod.ts";
import { HTTP_LISTENER_LIMITS, type HttpListenerLimits } from "../../../../server/platform/http/connection_table.ts";
import { type Http1Options, listenHttp1 } from "../../../../server/platform/http/http1.ts";
import type { HttpListener } from "../../../../server/platform/http/listener.ts";

export const HOST = "127.0.0.1";
const QUICK: Partial<HttpListenerLimits> = { sweepIntervalMs: 10 };

/** Runs a test with an HTTP listener, and closes it even after a failure. */
export async function withHttpListener(
  limits: Partial<HttpListenerLimits>,
  handler: Http1Options["handler"],
  run: (httpListener: HttpListener, url: string, client: Deno.HttpClient) => Promise<void>,
  clock = systemClock(),
): Promise<void> {
  const httpListener = await listenHttp1({
    where: { host: HOST, port: 0 },
    handler,
    limits: { ...HTTP_LISTENER_LIMITS, ...QUICK, ...limits },
    clock,
  });
  using client = Deno.createHttpClient({});
  try {
    await run(httpListener, `http://${HOST}:${httpListener.address.port}/`, client);
  } finally {
    httpListener.close();
  }
}

export function connect({ address }: HttpListener): Promise<Deno.TcpConn> {
  return Deno.connect({ hostname: HOST, port: address.port });
}

/** Reads until the peer closes the connection. */
export async function readAll(conn: Deno.Conn): Promise<string> {
  const decoder = new TextDecoder();
  const buffer = new Uint8Array(65_536);
  let text = "";
  while (true) {
    const count = await conn.read(buffer).catch(() => null);
    if (count === null) return text;
    text += decoder.decode(buffer.subarray(0, count), { stream: true });
  }
}
