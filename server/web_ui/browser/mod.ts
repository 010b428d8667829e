/**
 * The web UI's browser code: plain JavaScript, type-checked through JSDoc, without a framework or a build step. Views
 * are functions from one state object to markup, and the document is rendered again after every change.
 *
 * Start with `main.js` and `navigation.js`. Most other files hold one view with its actions.
 *
 * `../files.ts` concatenates the modules. So a new one must be listed there, and top-level names must be unique.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: server/web_ui/browser/core.
 *
 * @module
 */
