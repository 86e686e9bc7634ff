cache: { share: true }
