/**
 * Opens the demo's web UI in a browser, without exposing its token to other users of the machine.
 *
 * @module
 */
import { hex, systemClock, withTimeout } from "../../base/mod.ts";
import type { Io } from "../framework/io.ts";

/** How long a browser may take to start. */
const OPEN_TIMEOUT_MS = 60_000;
const CLOSE_TIMEOUT_MS = 1000;

/** 127.0.0.1 as /proc/net/tcp writes it. */
const PROC_LOOPBACK = "0100007F";
/** The index of the socket's owner among the fields of a line of /proc/net/tcp. */
const PROC_UID_FIELD = 7;

/** The program that opens a URL; null if there is no desktop, or the browser would run as root. */
function openerOf({ env, outIsTerminal }: Io): string | null {
  // An explicit BROWSER overrides the checks below. An empty one disables the browser.
  if (env["BROWSER"] !== undefined) return env["BROWSER"] || null;
  const hasDesktop = Boolean(env["DISPLAY"] || env["WAYLAND_DISPLAY"]);
  return hasDesktop && outIsTerminal && Deno.uid() !== 0 ? "xdg-open" : null;
}

/** Starts the program that opens a URL, and returns whether that worked. */
function startOpener(opener: string, address: string): boolean {
  try {
    new Deno.Command(opener, {
      args: [address],
      stdin: "null",
      stdout: "null",
      stderr: "null",
      // Ctrl-C must end the demo but not the browser.
      detached: true,
    }).spawn().unref();
    return true;
  } catch {
    // The browser is optional, whatever keeps it from starting: the screen then asks the user to open the URL.
    return false;
  }
}

/** Whether this process's user owns the other end of a loopback connection. */
async function isSameUser(clientPort: number, serverPort: number): Promise<boolean> {
  // A line lists the local address before the remote one, so this order selects the client's socket.
  const endpoints = [clientPort, serverPort].map((port) => `${PROC_LOOPBACK}:${hex(port, 4)}`).join(" ");
  const sockets = (await Deno.readTextFile("/proc/net/tcp")).split("\n");
  const fields = sockets.find((line) => line.includes(endpoints))?.trim().split(/ +/);
  return fields?.[PROC_UID_FIELD] === String(Deno.uid());
}

/**
 * Opens `url`, and returns whether the browser has requested it. Command lines are visible to all users, so the
 * browser gets a temporary URL without the token, which redirects only this user.
 */
export async function openInBrowser(url: string, io: Io, signal: AbortSignal): Promise<boolean> {
  const opener = openerOf(io);
  if (opener === null) return false;

  const visited = Promise.withResolvers<boolean>();
  const server: Deno.HttpServer<Deno.NetAddr> = Deno.serve(
    { hostname: "127.0.0.1", port: 0, onListen: () => {} },
    async (_request, { remoteAddr }) => {
      if (!await isSameUser(remoteAddr.port, server.addr.port)) {
        return new Response("Use the address that pgraft demo shows", { status: 403 });
      }
      visited.resolve(true);
      return Response.redirect(url);
    },
  );
  server.unref();

  const clock = systemClock();
  try {
    if (!startOpener(opener, `http://127.0.0.1:${server.addr.port}/`)) return false;
    return await withTimeout(visited.promise, { clock, timeoutMs: OPEN_TIMEOUT_MS, signal }) !== null;
  } finally {
    // A shutdown waits for every connection, and anybody can keep one open.
    await withTimeout(server.shutdown(), { clock, timeoutMs: CLOSE_TIMEOUT_MS });
  }
}
