"""The code that the node, the gateway workers and the sandboxes share.

Nothing here imports the code of one of those processes. A folder imports only folders that are
listed after it.

- ``tasks/`` has the messages between a node and the sandboxes that run one task on many databases.
- ``sql/`` has the requests and outcomes that the processes exchange, and analyses SQL text.
- ``channel/`` has the messages between a node and its gateway workers.
- ``pages/`` reads the files of rqlited, in which a tenant's database is stored as pages.
- ``trust/`` has API keys, tokens and the TLS between gateways.
- ``confinement/`` starts a child process, and limits what it may do.
- ``settings/`` declares and loads the settings.
- ``machine/`` wraps the operating system.
- ``requests/`` describes a request while it is served, and lists the ways in which it can fail.
- ``operations/`` declares the operations of each feature, such as a fork or the creation of a key.
"""
