routes:
  - { match: { country: DE }, respond: { text: "{client.country}" } }
