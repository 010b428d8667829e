import { systemClock, withTimeout } from "../../base/mod.ts";
import type { Io } from "../io.ts";

/** How long a browser may take to start. */
const OPEN_TIMEOUT_MS = 60_000;
const CLOSE_TIMEOUT_MS = 1000;

/** The program that opens an address; null if there is no desktop, or the browser would run as root. */
function openerOf({ env, outIsTerminal }: Io): string | null {
  if (env["BROWSER"] !== undefined) return env["BROWSER"] || null;
  const hasDesktop = Boolean(env["DISPLAY"] || env["WAYLAND_DISPLAY"]);
  return hasDesktop && outIsTerminal && Deno.uid() !== 0 ? "xdg-open" : null;
}

/** Returns whether there is such a program. */
function startOpener(opener: string, address: string): boolean {
  try {
    new Deno.Command(opener, {
      args: [address],
      stdin: "null",
      stdout: "null",
      stderr: "null",
      // Ctrl-C ends the demo, and not the browser.
      detached: true,
    }).spawn().unref();
    return true;
  } catch {
    return false;
  }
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
  const server: Deno.HttpServer<Deno.NetAddr> = Deno.serve({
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
  server.unref();
  const clock = systemClock();
  try {
    return startOpener(opener, `http://127.0.0.1:${server.addr.port}/`) &&
      await withTimeout(came.promise, {
          clock,
          timeoutMs: OPEN_TIMEOUT_MS,
          signal,
        }) !== null;
  } finally {
    // A shutdown waits for every connection, and anybody can keep one open.
    await withTimeout(server.shutdown(), {
      clock,
      timeoutMs: CLOSE_TIMEOUT_MS,
    });
  }
}
