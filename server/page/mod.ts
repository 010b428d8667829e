/**
 * The page that every node serves at `/`. The folder `browser` holds it as the browser gets it; `docs/page.md`
 * describes it.
 *
 * @module
 */
export { browserOrigins, isMemberOrigin } from "./origins.ts";
export { pageDocument, pageFile } from "./responses.ts";
