# One node of Dockless in a container: docker compose up --detach
# The image is a file of the release: docker load --input dockless-image.tar
services:
  dockless:
    image: dockless
    pull_policy: never
    restart: unless-stopped
    # A member of a swarm waits up to two minutes while others copy what only it has.
    stop_grace_period: 3m
    ports:
      # This machine only. Before you remove the address, replace DOCKLESS_ACCESS_TRUSTED_NETWORK by users.
      - "127.0.0.1:5000:5000"
    volumes:
      - data:/var/lib/dockless
      # Serve the images of this machine's docker, too. Access to the socket is equivalent to root on this machine.
      #- /var/run/docker.sock:/var/run/docker.sock
    # All settings have a variable: docs/reference/configuration.md
    environment:
      # No logins: every client that reaches the port may pull, push and delete.
      DOCKLESS_ACCESS_TRUSTED_NETWORK: "true"
      # The images of that docker which the node serves.
      #DOCKLESS_ENGINE_SHARE: "you/**"
      # Users, made by: docker compose exec dockless dockless user add NAME
      #DOCKLESS_ACCESS_ACCOUNTS: "true"

volumes:
  data:
