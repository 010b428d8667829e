/** Errors of backup repositories. */
export const REPOSITORY = {
  foreignObject: "code=repository_object_unknown",
  markerLost: /no longer contains/,
  objectTooLarge: "too large",
  unknownKey: /unknown key/,
};
