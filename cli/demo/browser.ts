import { systemClock, withTimeout } from "../../base/mod.ts";
import type { Io } from "../io.ts";

/** How long a browser may take to start. */
const OPEN_TIMEOUT_MS = 60_000;

/** The program that opens an address; null if there is no desktop, or the browser would run as root. */
function openerOf({ env, outIsTerminal }: Io): string | null {
  if (env["BROWSER"] !== undefined) return env["BROWSER"] || null;
  const hasDesktop = Boolean(env["DISPLAY"] || env["WAYLAND_DISPLAY"]);
  return hasDesktop && outIsTerminal && Deno.uid() !== 0 ? "xdg-open" : null;
}

/** Whether this process's user owns the other end of a loopback connection. */
async function isOwnUser(from: number, to: number): Promise<boolean> {
  const ends = [from, to].map((port) =>
    `0100007F:${port.toString(16).toUpperCase().padStart(4, "0")}`
  ).join(" ");
  const sockets = (await Deno.readTextFile("/proc/net/tcp")).split("\n");
  const fields = sockets.find((line) => line.includes(ends))?.trim().split(
    / +/,
  );
  return fields?.[7] === String(Deno.uid());
}

/**
 * Opens the page in the user's browser. Every user of the machine can read a command line, so the browser gets an
 * address without the token, which leads on to the page once, and only for this user.
 *
 * @param url The page, with its token.
 * @param io The process's I/O.
 * @param signal Ends the wait.
 * @returns Whether a browser came.
 */
export async function openInBrowser(
  url: string,
  io: Io,
  signal: AbortSignal,
): Promise<boolean> {
  const opener = openerOf(io);
  if (opener === null) return false;
  const came = Promise.withResolvers<boolean>();
  await using server: Deno.HttpServer<Deno.NetAddr> = Deno.serve({
    hostname: "127.0.0.1",
    port: 0,
    onListen: () => {},
  }, async (_request, { remoteAddr }) => {
    if (!await isOwnUser(remoteAddr.port, server.addr.port)) {
      return new Response("Use the address that pgraft demo shows", {
        status: 403,
      });
    }
    came.resolve(true);
    return Response.redirect(url);
  });
  try {
    new Deno.Command(opener, {
      args: [`http://127.0.0.1:${server.addr.port}/`],
      stdin: "null",
      stdout: "null",
      stderr: "null",
      // Ctrl-C ends the demo, and not the browser.
      detached: true,
    }).spawn().unref();
  } catch {
    return false;
  }
  const limits = { clock: systemClock(), timeoutMs: OPEN_TIMEOUT_MS, signal };
  return await withTimeout(came.promise, limits) !== null;
}
