/** Output of `pgraft eject`. */
export const EJECT = {
  alreadyEjected: /was ejected/,
};
