/**
 * Chromium for tests, driven over its DevTools protocol.
 *
 * @module
 */
export { type Browser, hasChromium, startBrowser } from "./browser.ts";
export { accessibilityFaults } from "./accessibility.ts";
export type { BrowserTab, ScreenOptions } from "./tab.ts";
