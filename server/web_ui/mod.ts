/**
 * Serves the web UI.
 *
 * May import: base, server/api, server/members, server/platform, server/web_ui/browser.
 *
 * @module
 */
