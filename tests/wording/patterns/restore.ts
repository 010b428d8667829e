/** Output of restores, exports and `pgraft ctl backup restore`. */
export const RESTORE = {
  possible: /can be restored on this node/,
};
