import { until } from "../nodes/mod.ts";
import type { DevTools } from "./devtools.ts";

/** The size and the colours of a screen. */
export interface ScreenOptions {
  readonly width: number;
  readonly height: number;
  readonly scheme: "light" | "dark";
}

/** One tab. It clicks and types as a person does, with real input events. */
export interface BrowserTab {
  readonly tools: DevTools;
  /** The address of each request so far. */
  readonly requests: string[];
  /** What the console has shown as an error or a warning. */
  readonly complaints: string[];
  goTo(url: string): Promise<void>;
  setScreen(screen: ScreenOptions): Promise<void>;
  /** Evaluates JavaScript in the page. */
  run<T>(expression: string): Promise<T>;
  /** The text of all elements that match. */
  textOf(selector: string): Promise<string>;
  /** Waits until that text matches, and returns it. */
  untilText(selector: string, wanted: RegExp | string): Promise<string>;
  /** Waits for an enabled element whose text includes `text`, and clicks it. */
  click(selector: string, text?: string): Promise<void>;
  /** Replaces the text of a field. */
  type(selector: string, text: string): Promise<void>;
  press(key: keyof typeof KEY_CODES): Promise<void>;
  /** A PNG of what is on the screen, or of the whole page. */
  picture(part: "screen" | "page"): Promise<Uint8Array>;
}

const KEY_CODES = { Tab: 9, Enter: 13, Escape: 27 } as const;

interface Evaluated<T> {
  readonly result: { readonly value: T };
  readonly exceptionDetails?: object;
}

async function evaluate<T>(tools: DevTools, expression: string): Promise<T> {
  const { result, exceptionDetails } = await tools.send<Evaluated<T>>(
    "Runtime.evaluate",
    { expression, awaitPromise: true, returnByValue: true },
  );
  if (exceptionDetails) throw new Error(JSON.stringify(exceptionDetails));
  return result.value;
}

function allMatching(selector: string): string {
  return `[...document.querySelectorAll(${JSON.stringify(selector)})]`;
}

/** The page may move between the look and the click. Then the click is swallowed, and made again. */
async function clickOn(
  tools: DevTools,
  selector: string,
  text: string,
): Promise<void> {
  await until(async () => {
    const place = await evaluate<object | null>(
      tools,
      `{
      const target = ${
        allMatching(selector)
      }.find((one) => !one.disabled && one.textContent.includes(${
        JSON.stringify(text)
      }));
      target?.scrollIntoView({ block: "nearest" });
      globalThis.wasHit = false;
      if (target) addEventListener("click", (event) => {
        wasHit = target.contains(event.target);
        if (!wasHit) { event.preventDefault(); event.stopPropagation(); }
      }, { capture: true, once: true });
      const box = target?.getClientRects()[0];
      box ? { x: box.x + box.width / 2, y: box.y + box.height / 2 } : null;
    }`,
    );
    if (place === null) return null;
    for (const type of ["mousePressed", "mouseReleased"]) {
      await tools.send("Input.dispatchMouseEvent", {
        type,
        ...place,
        button: "left",
        clickCount: 1,
      });
    }
    return await evaluate<boolean>(tools, "globalThis.wasHit !== false") ||
      null;
  }, { what: `"${text}" of ${selector} can be clicked` });
}

async function listen(
  tools: DevTools,
): Promise<Pick<BrowserTab, "requests" | "complaints">> {
  const [requests, complaints]: [string[], string[]] = [[], []];
  tools.on<{ request: { url: string } }>(
    "Network.requestWillBeSent",
    ({ request }) => requests.push(request.url),
  );
  tools.on<{ entry: { level: string; text: string; url?: string } }>(
    "Log.entryAdded",
    ({ entry }) => {
      if (["error", "warning"].includes(entry.level)) {
        complaints.push(
          `${entry.text} ${entry.url ?? ""}`,
        );
      }
    },
  );
  for (const event of ["Runtime.exceptionThrown", "Runtime.consoleAPICalled"]) {
    tools.on(event, (params) => complaints.push(JSON.stringify(params)));
  }
  for (const domain of ["Network", "Log", "Runtime", "Page"]) {
    await tools.send(`${domain}.enable`);
  }
  return { requests, complaints };
}

/** Makes a tab of a DevTools connection. */
export async function setUpTab(tools: DevTools): Promise<BrowserTab> {
  const textOf = (selector: string): Promise<string> =>
    evaluate(
      tools,
      `${allMatching(selector)}.map((one) => one.innerText).join("\\n")`,
    );
  await tools.send("Emulation.setFocusEmulationEnabled", { enabled: true });
  return {
    tools,
    ...await listen(tools),
    goTo: (url) => tools.send("Page.navigate", { url }),
    async setScreen({ width, height, scheme }): Promise<void> {
      await tools.send("Emulation.setDeviceMetricsOverride", {
        width,
        height,
        deviceScaleFactor: 1,
        mobile: false,
      });
      await tools.send("Emulation.setEmulatedMedia", {
        features: [{ name: "prefers-color-scheme", value: scheme }],
      });
      await evaluate(
        tools,
        "new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))",
      );
    },
    run: (expression) => evaluate(tools, expression),
    textOf,
    untilText: (selector, wanted) =>
      until(async () => {
        const text = await textOf(selector);
        if (
          typeof wanted === "string" ? text.includes(wanted) : wanted.test(text)
        ) return text;
        throw new Error(`The page says: ${await textOf("body")}`);
      }, {
        what: `${selector} says ${wanted}`,
        timeoutMs: 120_000,
        longestPauseMs: 200,
      }),
    click: (selector, text = "") => clickOn(tools, selector, text),
    async type(selector, text): Promise<void> {
      await clickOn(tools, selector, "");
      await evaluate(tools, "document.activeElement.select()");
      await tools.send("Input.insertText", { text });
    },
    async press(key): Promise<void> {
      const event = { key, code: key, windowsVirtualKeyCode: KEY_CODES[key] };
      await tools.send("Input.dispatchKeyEvent", {
        ...event,
        type: "keyDown",
        ...key === "Enter" && { text: "\r" },
      });
      await tools.send("Input.dispatchKeyEvent", { ...event, type: "keyUp" });
    },
    async picture(part): Promise<Uint8Array> {
      await evaluate(
        tools,
        "Promise.allSettled(document.getAnimations().map((one) => one.finished))",
      );
      const { data } = await tools.send<{ data: string }>(
        "Page.captureScreenshot",
        { captureBeyondViewport: part === "page" },
      );
      return Uint8Array.fromBase64(data);
    },
  };
}
