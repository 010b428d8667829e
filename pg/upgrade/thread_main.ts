/**
 * The entry point of an upgrade's worker threads. Other modules import only its type.
 *
 * @module
 */
import { serveThreadCalls } from "../../base/mod.ts";
import { linkRelations, listTransfer, measureUnlinkedFiles } from "./relation_links.ts";
import { findChangedRelation } from "./verify.ts";

const FUNCTIONS = { findChangedRelation, linkRelations, listTransfer, measureUnlinkedFiles };

/** What the threads of `upgrade.js` can do. */
export type UpgradeFunctions = typeof FUNCTIONS;

serveThreadCalls(FUNCTIONS);
