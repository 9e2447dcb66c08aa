services:
  plain:
    image: localhost/probe
