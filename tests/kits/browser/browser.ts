import { existsSync } from "node:fs";
import { join } from "node:path";
import { freePort } from "../base/ports.ts";
import { startProcess, until } from "../nodes/mod.ts";
import { processesNaming, signalPid } from "../postgres/mod.ts";
import { connectDevTools } from "./devtools.ts";
import { type BrowserTab, setUpTab } from "./tab.ts";

const FLAGS = [
  "--headless",
  // Tests may run as root.
  "--no-sandbox",
  "--disable-gpu",
  "--disable-breakpad",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-extensions",
  "--no-first-run",
  // Each test cluster has an authority of its own.
  "--ignore-certificate-errors",
  "--no-proxy-server",
  "--hide-scrollbars",
  // Nothing leaves this machine, also not the browser's own calls.
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
];

/** A running Chromium. Disposal ends all its processes and removes its files. */
export interface Browser extends AsyncDisposable {
  /** Opens a tab in its own window, so that it counts as visible. */
  openTab(): Promise<BrowserTab>;
}

/** Whether Chromium is installed. */
export function hasChromium(): boolean {
  return (Deno.env.get("PATH") ?? "").split(":").some((folder) =>
    existsSync(join(folder, "chromium"))
  );
}

/** Starts Chromium without a screen. */
export async function startBrowser(): Promise<Browser> {
  await using stack = new AsyncDisposableStack();
  // The path of a socket in there must stay short.
  const home = await Deno.makeTempDir({ prefix: "b" });
  stack.defer(() => Deno.remove(home, { recursive: true }));
  const port = freePort();
  const process = stack.use(startProcess({
    name: "chromium",
    command: "chromium",
    args: [
      ...FLAGS,
      `--user-data-dir=${home}/profile`,
      `--remote-debugging-port=${port}`,
      "about:blank",
    ],
    env: {
      HOME: home,
      TMPDIR: home,
      XDG_CONFIG_HOME: home,
      XDG_CACHE_HOME: home,
    },
  }));
  stack.defer(async () => {
    await until(() => {
      const left = processesNaming(home);
      for (const pid of left) signalPid(pid, "SIGKILL");
      return left.length === 0 || null;
    }, { what: "the browser's processes have ended" });
  });
  const url = await until(
    () => /ws:\/\/\S+(?=\n)/.exec(process.output())?.[0] ?? null,
    {
      what: "Chromium listens",
      vain: () =>
        process.status() &&
        new Error(`Chromium has ended: ${process.output()}`),
    },
  );
  const browser = stack.use(await connectDevTools(url));
  const owned = stack.move();
  return {
    async openTab(): Promise<BrowserTab> {
      const { targetId } = await browser.send<{ targetId: string }>(
        "Target.createTarget",
        { url: "about:blank", newWindow: true },
      );
      const tools = await connectDevTools(
        `ws://127.0.0.1:${port}/devtools/page/${targetId}`,
      );
      return await setUpTab(owned.use(tools));
    },
    [Symbol.asyncDispose]: () => owned.disposeAsync(),
  };
}
