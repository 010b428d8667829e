/**
 * Chromium for tests: the one on the PATH, driven by Playwright.
 *
 * @module
 */
import axe from "axe-core";
import { type Browser as Chromium, type CDPSession, chromium, type Page } from "playwright-core";
import { until } from "../nodes/mod.ts";
import { findProgram } from "../programs.ts";

/** How long the browser may take for one step on a busy machine. */
const TIMEOUT_MS = 120_000;
const FLAGS = [
  "--disable-gpu",
  "--no-proxy-server",
  // Nothing leaves this machine, also not the browser's own calls.
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
];

export interface ScreenOptions {
  readonly width: number;
  readonly height: number;
  readonly scheme: "light" | "dark";
}

/** Starts Chromium without a screen. */
export async function startBrowser(): Promise<Browser> {
  await using stack = new AsyncDisposableStack();
  // The path of a socket in there must stay short.
  const home = await Deno.makeTempDir({ prefix: "b" });
  stack.defer(() => Deno.remove(home, { recursive: true }));
  const browser = stack.use(
    await chromium.launch({
      executablePath: findProgram("chromium"),
      args: FLAGS,
      env: { ...Deno.env.toObject(), HOME: home, TMPDIR: home, XDG_CONFIG_HOME: home, XDG_CACHE_HOME: home },
      timeout: TIMEOUT_MS,
    }),
  );
  return new Browser(browser, stack.move());
}

/** A running Chromium. Disposal ends all its processes and removes its files. */
export class Browser implements AsyncDisposable {
  readonly #chromium: Chromium;
  readonly #owned: AsyncDisposableStack;

  constructor(chromium: Chromium, owned: AsyncDisposableStack) {
    this.#chromium = chromium;
    this.#owned = owned;
  }

  async openTab(): Promise<BrowserTab> {
    // Each test cluster has a certificate authority of its own.
    const page = await this.#chromium.newPage({ ignoreHTTPSErrors: true });
    page.setDefaultTimeout(TIMEOUT_MS);
    return new BrowserTab(page, await page.context().newCDPSession(page));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.#owned.disposeAsync();
  }
}

/** One tab. It clicks and types as a person does, with real input events. */
export class BrowserTab {
  /** For what Playwright has no call for. */
  readonly tools: CDPSession;
  /** The address of each request so far. */
  readonly requests: string[] = [];
  /** What scripts have thrown or logged, and the browser's errors and warnings. */
  readonly complaints: string[] = [];
  readonly #page: Page;

  constructor(page: Page, tools: CDPSession) {
    this.#page = page;
    this.tools = tools;
    page.on("request", (request) => this.requests.push(request.url()));
    page.on("pageerror", (error) => this.complaints.push(error.stack ?? error.message));
    page.on("console", (message) => {
      if (message.args().length === 0 && !["error", "warning"].includes(message.type())) return;
      this.complaints.push(`${message.text()} ${message.location().url}`);
    });
  }

  async goTo(url: string): Promise<void> {
    await this.#page.goto(url, { waitUntil: "commit" });
  }

  async setScreen({ width, height, scheme }: ScreenOptions): Promise<void> {
    await this.#page.setViewportSize({ width, height });
    await this.#page.emulateMedia({ colorScheme: scheme });
    await this.run("new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)))");
  }

  /** Evaluates JavaScript in the page. */
  run<T>(expression: string): Promise<T> {
    return this.#page.evaluate(expression);
  }

  /** The text of all elements that match. */
  async textOf(selector: string): Promise<string> {
    return (await this.#page.locator(selector).allInnerTexts()).join("\n");
  }

  /** Waits until that text matches, and returns it. */
  untilText(selector: string, wanted: RegExp | string): Promise<string> {
    return until(async () => {
      const text = await this.textOf(selector);
      if (typeof wanted === "string" ? text.includes(wanted) : wanted.test(text)) return text;
      throw new Error(`The page says: ${await this.textOf("body")}`);
    }, { what: `${selector} says ${wanted}`, timeoutMs: TIMEOUT_MS, longestPauseMs: 200 });
  }

  /** Waits for an enabled element whose text includes `text`, and clicks it. */
  async click(selector: string, text = ""): Promise<void> {
    // A string would match regardless of case.
    const hasText = new RegExp(RegExp.escape(text));
    await this.#page.locator(`${selector}:not(:disabled)`, { hasText }).first().click();
  }

  /** Replaces the text of a field. */
  async type(selector: string, text: string): Promise<void> {
    await this.#page.locator(selector).fill(text);
  }

  async press(key: string): Promise<void> {
    await this.#page.keyboard.press(key);
  }

  /** A PNG of what is on the screen, or of the whole page. */
  picture(part: "screen" | "page"): Promise<Uint8Array> {
    // Playwright would hide the caret with an inline style, which the page's Content-Security-Policy refuses.
    return this.#page.screenshot({ fullPage: part === "page", animations: "disabled", caret: "initial" });
  }
}

/** Runs all of axe's default rules, contrast and names among them. Returns one line for each element at fault. */
export async function accessibilityFaults(tab: BrowserTab): Promise<string[]> {
  if (await tab.run<boolean>("!globalThis.axe")) {
    await tab.run(`${axe.source};0`);
  }
  // A colour that is still changing would be measured halfway. Preloading would be a request of axe's own.
  return await tab.run(`(async () => {
    const sheet = new CSSStyleSheet();
    sheet.replaceSync("* { transition: none !important }");
    document.adoptedStyleSheets = [sheet];
    const { violations } = await axe.run({ preload: false, resultTypes: ["violations"] });
    return violations.flatMap(({ id, nodes }) => nodes.map((node) => id + ": " + node.html + " " + node.failureSummary));
  })()`);
}
