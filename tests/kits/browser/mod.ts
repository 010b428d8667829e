/**
 * Chromium for tests, driven over its DevTools protocol.
 *
 * @module
 */
export { accessibilityFaults } from "./accessibility.ts";
export { type Browser, hasChromium, startBrowser } from "./browser.ts";
export type { BrowserTab, ScreenOptions } from "./tab.ts";
