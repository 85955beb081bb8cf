"""Opens a connection to Redis every 50 ms until its input ends, and retries none.

Prints a line for each: "answered", "cut" if a stopping server had accepted it, or the error.
"""
import os
import select
import socket
import sys
import threading


def call():
    try:
        with socket.create_connection((sys.argv[1], 6379), timeout=120) as connection:
            connection.sendall(b"AUTH change-me\r\n")
            outcome = "answered" if connection.recv(64) else "cut"
    except (ConnectionResetError, BrokenPipeError):
        outcome = "cut"
    except OSError as error:
        outcome = repr(error)
    os.write(1, f"{outcome}\n".encode())


while True:
    threading.Thread(target=call).start()
    if select.select([sys.stdin], [], [], 0.05)[0]:
        break
