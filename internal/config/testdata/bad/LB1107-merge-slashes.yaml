routes:
  - redirect: { path: /a, merge_slashes: true }
