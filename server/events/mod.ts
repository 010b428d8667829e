/**
 * The recent events of a node and its cluster, in the order in which the node observed them.
 *
 * @module
 */
export {
  createJournal,
  EVENT_KINDS,
  type EventDraft,
  type EventKind,
  type Journal,
  MAX_EVENTS,
  type NodeEvent,
} from "./journal.ts";
export type { Picture, PictureMember, PicturePostgres } from "./picture.ts";
export { createTeller, type Sights, type Teller } from "./teller.ts";
