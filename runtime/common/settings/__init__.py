"""The node's settings: declared once, validated completely before anything is changed.

Read ``sections`` (every setting) and ``load`` (the entry point) first. ``file`` parses YAML, and
``kinds``, ``security`` and ``tls_pair`` validate values. ``__main__`` writes the reference page.
``saved`` has the settings that ``torpor init`` and ``torpor join`` save, and ``removed`` those that
no longer exist. ``logs`` configures logging, and ``node_names`` gives each peer id a name."""
