/**
 * Serves the web UI's files, and signs browsers in. Everything else that the UI does goes through the ordinary API.
 *
 * Start with `routes.ts` and `sign_in.ts`. The code that runs in the browser is in `browser/`.
 *
 * May import: base, server/api, server/members, server/platform, server/web_ui/browser.
 *
 * @module
 */
