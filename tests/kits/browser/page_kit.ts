import { assertEquals } from "@std/assert";
import { until } from "../nodes/mod.ts";
import type { PgNode } from "../postgres/mod.ts";
import type { Browser, BrowserTab, ScreenOptions } from "./browser.ts";
import { WEB_UI } from "../../wording/patterns/web_ui.ts";

export const LAPTOP: ScreenOptions = { width: 1280, height: 800, scheme: "light" };
/** A small phone's. */
export const PHONE: ScreenOptions = { width: 360, height: 740, scheme: "dark" };

/** Opens a node's page with its token, and waits for the picture. */
export async function openWebUi(browser: Browser, { agent }: PgNode): Promise<BrowserTab> {
  const tab = await browser.openTab();
  await tab.setScreen(LAPTOP);
  await tab.goTo(`${agent.client.url}/#token=${agent.token}`);
  await tab.untilText(".node", WEB_UI.primaryRole);
  return tab;
}

/** Goes to a view, such as `node/2`, and waits until it has read all that it shows. */
export async function showView(tab: BrowserTab, route: string): Promise<void> {
  await tab.run(`location.hash === "#/${route}" || new Promise((shown) => {
    addEventListener("hashchange", () => setTimeout(shown), { once: true });
    location.hash = "#/${route}";
  })`);
  await tab.untilText(".view", /^(?![^]*Loading…)/);
}

/** Opens an action's dialog, fills it in, and returns what it says would happen. */
export async function planAction(
  tab: BrowserTab,
  label: string,
  fields: Readonly<Record<string, string>> = {},
): Promise<string> {
  await tab.click("main button", label);
  for (const [name, text] of Object.entries(fields)) {
    await tab.type(`dialog [name=${name}]`, text);
  }
  // A dry run is refused while the cluster is still busy with the step before.
  await until(async () => {
    const text = await tab.untilText("dialog .plan", /Expected effects|Preflight check failed|Select Preview/);
    if (text.includes("Expected effects")) return true;
    await tab.click("dialog button", "Preview");
    throw new Error(text);
  }, { what: `${label} is planned`, longestPauseMs: 500 });
  return await tab.textOf("dialog");
}

/** Confirms the open dialog, closes it, and returns the outcome. */
export async function confirmPlan(tab: BrowserTab): Promise<string> {
  await tab.click("dialog .primary");
  const outcome = await tab.untilText(".plan:is([data-stage=done], [data-stage=failed])", /./);
  assertEquals(await tab.textOf("[data-stage=failed]"), "");
  await closeDialog(tab);
  return outcome;
}

/** Presses Escape, and waits until the dialog is gone. */
export async function closeDialog(tab: BrowserTab): Promise<void> {
  await tab.press("Escape");
  await until(() => tab.run<true | null>("!document.querySelector('dialog') || null"), { what: "the dialog is gone" });
}

/** The console's errors, without Chromium's own line for each request that a node refused or could not answer. */
export function scriptErrors({ complaints }: BrowserTab): string[] {
  return complaints.filter((line) => !line.startsWith("Failed to load resource"));
}
